// Command producer sends Kafka the orders that benches/beside_go.py consumes, either all at once or
// at a steady rate.
package main

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"log"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	customers    = 1000
	defaultCents = 12990
)

type options struct {
	brokers  string
	topic    string
	messages int
	size     int
	hasKeys  bool
	rate     int
}

func main() {
	var opts options
	flag.StringVar(&opts.brokers, "brokers", "", "the address of a broker")
	flag.StringVar(&opts.topic, "topic", "", "the topic, which the broker creates if necessary")
	flag.IntVar(&opts.messages, "messages", 1, "the number of records")
	flag.IntVar(&opts.size, "bytes", 35, "the size of each payload")
	flag.BoolVar(&opts.hasKeys, "keys", false, "give each record its customer as its key")
	flag.IntVar(&opts.rate, "rate", 0, "records a second, with the time in µs as their cents")
	flag.Parse()

	if err := produce(context.Background(), opts); err != nil {
		log.Fatal(err)
	}
}

func produce(ctx context.Context, opts options) error {
	linger := 10 * time.Millisecond
	if opts.rate > 0 {
		linger = 0 // It would turn steady traffic into bursts.
	}

	// Every partition gets the same number of records, so that no consumer ends on a single one.
	client, err := kgo.NewClient(
		kgo.SeedBrokers(opts.brokers),
		kgo.DefaultProduceTopic(opts.topic),
		kgo.AllowAutoTopicCreation(),
		kgo.UnknownTopicRetries(-1), // A broker that has just started is slow to create a topic.
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerLinger(linger),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()),
	)
	if err != nil {
		return fmt.Errorf("create the Kafka client: %w", err)
	}
	defer client.Close()

	promise := kgo.AbortingFirstErrPromise(client)
	var start time.Time
	for number := range opts.messages {
		cents := int64(defaultCents)
		if opts.rate > 0 {
			due := start.Add(time.Duration(number) * time.Second / time.Duration(opts.rate))
			time.Sleep(time.Until(due))
			cents = time.Now().UnixMicro()
		}
		client.Produce(ctx, newRecord(opts, number, cents), promise.Promise())

		// The first record opens the connections, during which the others must not pile up.
		if number == 0 {
			if err := client.Flush(ctx); err != nil {
				return fmt.Errorf("send the first record: %w", err)
			}
			start = time.Now()
		}
	}
	if err := promise.Err(); err != nil {
		return fmt.Errorf("produce to %s: %w", opts.topic, err)
	}
	return nil
}

func newRecord(opts options, number int, cents int64) *kgo.Record {
	// The number of partitions divides that of the customers, so a key keeps its partition.
	customer := fmt.Sprintf("c-%04d", number%customers)
	record := &kgo.Record{
		Value:   payload(customer, cents, opts.size),
		Headers: []kgo.RecordHeader{{Key: "event-id", Value: randomUUID()}},
	}
	if opts.hasKeys {
		record.Key = []byte(customer)
	}
	return record
}

// payload returns an order, which has 35 bytes with the default cents. A note, which no consumer
// stores, fills a larger size.
func payload(customer string, cents int64, size int) []byte {
	fields := fmt.Sprintf(`"customer":%q,"cents":%d`, customer, cents)
	if missing := size - len(fields) - len(`{,"note":""}`); missing > 0 {
		fields += fmt.Sprintf(`,"note":%q`, strings.Repeat("x", missing))
	}
	return []byte("{" + fields + "}")
}

func randomUUID() []byte {
	id := make([]byte, 16)
	rand.Read(id) // It never returns an error.
	id[6] = id[6]&0x0f | 0x40
	id[8] = id[8]&0x3f | 0x80
	return fmt.Appendf(nil, "%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
}

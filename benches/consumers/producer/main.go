// Command producer fills a Kafka topic with the orders that benches/beside_go.py consumes.
package main

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"log"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

const customers = 1000

func main() {
	brokers := flag.String("brokers", "", "the address of a broker")
	topic := flag.String("topic", "", "the topic, which the broker creates if necessary")
	messages := flag.Int("messages", 1, "the number of records")
	size := flag.Int("bytes", 35, "the size of each payload")
	hasKeys := flag.Bool("keys", false, "give each record its customer as its key")
	flag.Parse()

	if err := produce(*brokers, *topic, *messages, *size, *hasKeys); err != nil {
		log.Fatal(err)
	}
}

func produce(brokers, topic string, messages, size int, hasKeys bool) error {
	// Every partition gets the same number of records, so that no consumer ends on a single one.
	client, err := kgo.NewClient(
		kgo.SeedBrokers(brokers),
		kgo.DefaultProduceTopic(topic),
		kgo.AllowAutoTopicCreation(),
		kgo.UnknownTopicRetries(-1), // A broker that has just started is slow to create a topic.
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()),
	)
	if err != nil {
		return fmt.Errorf("create the Kafka client: %w", err)
	}
	defer client.Close()

	promise := kgo.AbortingFirstErrPromise(client)
	for number := range messages {
		// The number of partitions divides that of the customers, so a key keeps its partition.
		customer := fmt.Sprintf("c-%04d", number%customers)
		record := &kgo.Record{
			Value:   payload(customer, size),
			Headers: []kgo.RecordHeader{{Key: "event-id", Value: randomUUID()}},
		}
		if hasKeys {
			record.Key = []byte(customer)
		}
		client.Produce(context.Background(), record, promise.Promise())
	}
	if err := promise.Err(); err != nil {
		return fmt.Errorf("produce to %s: %w", topic, err)
	}
	return nil
}

// payload returns an order of 35 bytes. A note, which no consumer stores, fills a larger size.
func payload(customer string, size int) []byte {
	fields := fmt.Sprintf(`"customer":%q,"cents":12990`, customer)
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

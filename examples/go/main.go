// Command billing is an idempotent Kafka consumer that uses franz-go and pgx. It creates one
// invoice for each order in the topic "orders", however often the order is delivered.
//
// Create the topics "orders" and "orders-dlt", and then run it in this folder:
//
//	export DATABASE_URL=postgres://user:password@host/database KAFKA_BROKERS=localhost:9092
//	psql "$DATABASE_URL" --file ../schema.sql
//	go run .
//
// A record has its id in the header "event-id", and a value like {"customer": "ada", "cents": 900}.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Each id takes a lock until its transaction ends. A whole backlog in one transaction would fill
// PostgreSQL's lock table, and the statements of other connections would then fail too.
const maxBatchSize = 200

const (
	retryDelay         = time.Second
	transactionTimeout = 10 * time.Second
	commitTimeout      = 5 * time.Second
	maxTextBytes       = 200
)

// beginSQL lets the server end a transaction that this consumer has abandoned, whose locks would
// block the retry. The limit is longer than transactionTimeout.
const beginSQL = "begin; set local idle_in_transaction_session_timeout = '15s'"

// claimSQL records a batch of ids, and returns the position of each new one, counted from 1.
// Sorting the ids prevents a deadlock between two batches.
const claimSQL = `
	with inserted as (
		insert into processed_events (event_id, processed_at)
		select unnest($1::text[]), now() order by 1
		on conflict do nothing
		returning event_id
	)
	select array_position($1::text[], event_id) from inserted order by 1`

type order struct {
	EventID  string `json:"-"`
	Customer string `json:"customer"`
	Cents    *int64 `json:"cents"` // nil if it is missing
}

type consumer struct {
	kafka *kgo.Client
	pool  *pgxpool.Pool
}

func main() {
	if err := run(); err != nil && !errors.Is(err, context.Canceled) {
		slog.Error("the consumer has stopped", "error", err)
		os.Exit(1)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return fmt.Errorf("reading DATABASE_URL: %w", err)
	}
	defer pool.Close()

	kafka, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_BROKERS"), ",")...),
		kgo.ConsumerGroup("billing"),
		kgo.ConsumeTopics("orders"),
		kgo.DefaultProduceTopic("orders-dlt"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.SessionTimeout(10*time.Second), // after a crash, another member takes over sooner
		kgo.DisableAutoCommit(),            // offsets are committed after the transaction
		kgo.BlockRebalanceOnPoll(),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
	)
	if err != nil {
		return fmt.Errorf("configuring the Kafka client: %w", err)
	}
	defer kafka.CloseAllowingRebalance()

	c := consumer{kafka: kafka, pool: pool}
	for ctx.Err() == nil {
		fetches := kafka.PollRecords(ctx, maxBatchSize)
		if ctx.Err() != nil {
			break
		}
		fetches.EachError(func(topic string, partition int32, err error) {
			slog.Warn("cannot fetch", "topic", topic, "partition", partition, "error", err)
		})
		if err := c.handle(ctx, fetches.Records()); err != nil {
			return err
		}
		kafka.AllowRebalance()
	}
	return nil
}

// handle bills the orders in a batch of records, and only then commits their offsets.
func (c consumer) handle(ctx context.Context, records []*kgo.Record) error {
	var orders []order
	for _, record := range records {
		parsed, err := parse(record)
		if err != nil {
			if err := c.deadLetter(ctx, record, err); err != nil {
				return err
			}
			continue
		}
		orders = append(orders, parsed)
	}

	// Never go on after a database error, because the next commit of offsets would skip the orders.
	// If a rebalance cannot wait, the group moves on without this member, and the inbox skips what
	// is repeated. With a UUIDv7 inbox, an id that it rejects would be retried here for ever.
	for len(orders) > 0 {
		err := c.billInTransaction(ctx, orders)
		if err == nil {
			break
		}
		slog.Warn("cannot bill a batch", "error", err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(retryDelay):
		}
	}

	// If this fails, the records are delivered again, and are then skipped as duplicates.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitTimeout)
	defer cancel()
	if err := c.kafka.CommitRecords(ctx, records...); err != nil {
		slog.Warn("cannot commit the offsets", "error", err)
	}
	return nil
}

// billInTransaction has a deadline, because a connection can fall silent after a failover.
func (c consumer) billInTransaction(ctx context.Context, orders []order) error {
	ctx, cancel := context.WithTimeout(ctx, transactionTimeout)
	defer cancel()
	return pgx.BeginTxFunc(ctx, c.pool, pgx.TxOptions{BeginQuery: beginSQL}, func(tx pgx.Tx) error {
		return bill(ctx, tx, orders)
	})
}

// bill creates an invoice for each new order. The transaction must commit even if all orders are
// duplicates, or their retention period does not start again.
func bill(ctx context.Context, tx pgx.Tx, orders []order) error {
	ids := make([]string, len(orders))
	for i, o := range orders {
		ids[i] = o.EventID
	}
	rows, _ := tx.Query(ctx, claimSQL, ids) // CollectRows returns the error
	positions, err := pgx.CollectRows(rows, pgx.RowTo[int])
	if err != nil {
		return fmt.Errorf("recording the ids: %w", err)
	}

	var batch pgx.Batch
	for _, position := range positions {
		o := orders[position-1]
		batch.Queue("insert into invoices (customer, cents) values ($1, $2)", o.Customer, *o.Cents)
	}
	if err := tx.SendBatch(ctx, &batch).Close(); err != nil {
		return fmt.Errorf("creating the invoices: %w", err)
	}
	return nil
}

func parse(record *kgo.Record) (order, error) {
	var o order
	if err := json.Unmarshal(record.Value, &o); err != nil {
		return order{}, fmt.Errorf("parsing the value: %w", err)
	}
	if o.Cents == nil {
		return order{}, errors.New("the field cents is missing")
	}
	for _, header := range record.Headers {
		if header.Key == "event-id" {
			o.EventID = string(header.Value)
		}
	}
	if !isStorable(o.EventID) || !isStorable(o.Customer) {
		return order{}, errors.New("the header event-id or the customer is missing or invalid")
	}
	return o, nil
}

// isStorable reports whether PostgreSQL accepts a text. One that it rejects would fail for ever.
func isStorable(text string) bool {
	return text != "" && len(text) <= maxTextBytes &&
		utf8.ValidString(text) && !strings.ContainsRune(text, 0)
}

// deadLetter sets aside a malformed record, which no retry can fix.
func (c consumer) deadLetter(ctx context.Context, record *kgo.Record, cause error) error {
	slog.Warn("malformed record",
		"partition", record.Partition, "offset", record.Offset, "error", cause)
	headers := slices.Concat(record.Headers, []kgo.RecordHeader{
		{Key: "dlt-cause", Value: []byte(cause.Error())},
		{Key: "dlt-partition", Value: []byte(strconv.Itoa(int(record.Partition)))},
		{Key: "dlt-offset", Value: []byte(strconv.FormatInt(record.Offset, 10))},
	})
	letter := &kgo.Record{Key: record.Key, Value: record.Value, Headers: headers}
	if err := c.kafka.ProduceSync(ctx, letter).FirstErr(); err != nil {
		return fmt.Errorf("sending a dead letter: %w", err)
	}
	return nil
}

// Command consumer is the hand-written Kafka consumer with which benches/beside_go.py compares the
// library. It does the same work as program.rs, with a goroutine for each partition.
//
// It reads DATABASE_URL, KAFKA_BROKERS, TOPIC, GROUP and BATCH_SIZE.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
)

const (
	poolSize = 10

	claimOne = `insert into inbox (message_id, topic) values ($1, $2) on conflict do nothing`
	// The rows are sorted, so that two batches cannot deadlock.
	claimMany = `insert into inbox (message_id, topic) select unnest($1::uuid[]), $2 order by 1
		on conflict do nothing returning message_id::text`

	storeOne  = `insert into orders (customer, cents) values ($1, $2)`
	storeMany = `insert into orders (customer, cents)
		select * from unnest($1::text[], $2::bigint[])`
)

type order struct {
	Customer string `json:"customer"`
	Cents    int64  `json:"cents"`
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	batchSize, err := strconv.Atoi(os.Getenv("BATCH_SIZE"))
	if err != nil {
		return fmt.Errorf("read BATCH_SIZE: %w", err)
	}

	config, err := pgxpool.ParseConfig(os.Getenv("DATABASE_URL"))
	if err != nil {
		return fmt.Errorf("read DATABASE_URL: %w", err)
	}
	config.MaxConns = poolSize
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return fmt.Errorf("create the pool: %w", err)
	}
	defer pool.Close()

	// The client commits the offsets of a poll in the background, once the next poll has begun.
	client, err := kgo.NewClient(
		kgo.SeedBrokers(os.Getenv("KAFKA_BROKERS")),
		kgo.ConsumerGroup(os.Getenv("GROUP")),
		kgo.ConsumeTopics(os.Getenv("TOPIC")),
	)
	if err != nil {
		return fmt.Errorf("create the Kafka client: %w", err)
	}
	defer client.Close()

	for {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("poll: %w", err)
		}
		if err := processFetches(ctx, pool, fetches, batchSize); err != nil {
			return err
		}
	}
}

// processFetches processes the partitions concurrently, and the records of each in order.
func processFetches(ctx context.Context, pool *pgxpool.Pool, fetches kgo.Fetches, size int) error {
	group, ctx := errgroup.WithContext(ctx)
	fetches.EachPartition(func(partition kgo.FetchTopicPartition) {
		group.Go(func() error {
			for records := range slices.Chunk(partition.Records, size) {
				err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
					if len(records) == 1 {
						return processRecord(ctx, tx, records[0])
					}
					return processBatch(ctx, tx, records)
				})
				if err != nil {
					return fmt.Errorf("process partition %d: %w", partition.Partition, err)
				}
			}
			return nil
		})
	})
	return group.Wait()
}

func processRecord(ctx context.Context, tx pgx.Tx, record *kgo.Record) error {
	id, err := eventID(record)
	if err != nil {
		return err
	}
	claimed, err := tx.Exec(ctx, claimOne, id, record.Topic)
	if err != nil {
		return fmt.Errorf("claim the message: %w", err)
	}
	if claimed.RowsAffected() == 0 {
		return nil
	}

	order, err := parseOrder(record)
	if err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, storeOne, order.Customer, order.Cents); err != nil {
		return fmt.Errorf("store the order: %w", err)
	}
	return nil
}

func processBatch(ctx context.Context, tx pgx.Tx, records []*kgo.Record) error {
	fresh, err := claimBatch(ctx, tx, records)
	if err != nil {
		return err
	}

	customers := make([]string, len(fresh))
	cents := make([]int64, len(fresh))
	for i, record := range fresh {
		order, err := parseOrder(record)
		if err != nil {
			return err
		}
		customers[i], cents[i] = order.Customer, order.Cents
	}
	if _, err := tx.Exec(ctx, storeMany, customers, cents); err != nil {
		return fmt.Errorf("store the orders: %w", err)
	}
	return nil
}

// claimBatch inserts the records into the inbox, and returns those that are not duplicates.
func claimBatch(ctx context.Context, tx pgx.Tx, records []*kgo.Record) ([]*kgo.Record, error) {
	ids := make([]string, len(records))
	for i, record := range records {
		id, err := eventID(record)
		if err != nil {
			return nil, err
		}
		ids[i] = id
	}

	// pgx reports the query's error when the rows are read.
	rows, _ := tx.Query(ctx, claimMany, ids, records[0].Topic)
	isNew := make(map[string]bool, len(ids))
	var inserted string
	_, err := pgx.ForEachRow(rows, []any{&inserted}, func() error {
		isNew[inserted] = true
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("claim the messages: %w", err)
	}

	fresh := make([]*kgo.Record, 0, len(isNew))
	for i, id := range ids {
		if isNew[id] {
			fresh = append(fresh, records[i])
			delete(isNew, id)
		}
	}
	return fresh, nil
}

func eventID(record *kgo.Record) (string, error) {
	for _, header := range record.Headers {
		if header.Key == "event-id" {
			return string(header.Value), nil
		}
	}
	return "", fmt.Errorf("the record at offset %d has no header event-id", record.Offset)
}

func parseOrder(record *kgo.Record) (order, error) {
	var parsed order
	if err := json.Unmarshal(record.Value, &parsed); err != nil {
		return order{}, fmt.Errorf("parse the record at offset %d: %w", record.Offset, err)
	}
	return parsed, nil
}

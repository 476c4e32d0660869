// An idempotent consumer that uses database/sql. Each command-line argument is a message id, and
// simulates one delivery from a broker:
//
//	go run consumer.go 0199a0c5-53c4-7d2c-9f3e-6f2f6c1b8a10
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"

	_ "github.com/lib/pq"
)

const claim = `insert into inbox (message_id, topic) values ($1, $2)
	on conflict do nothing returning message_id`

// process does the work of a message once. Acknowledge the message if it returns no error.
func process(
	ctx context.Context, db *sql.DB, messageID, topic string, work func(*sql.Tx) error,
) (isNew bool, err error) {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return false, err
	}
	defer tx.Rollback() // does nothing after Commit

	err = tx.QueryRowContext(ctx, claim, messageID, topic).Scan(&messageID)
	if errors.Is(err, sql.ErrNoRows) {
		return false, nil // it was processed before
	}
	if err != nil {
		return false, err
	}
	if err := work(tx); err != nil {
		return false, err
	}
	return true, tx.Commit()
}

func main() {
	db, err := sql.Open("postgres", os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	ctx := context.Background()
	for _, messageID := range os.Args[1:] {
		isNew, err := process(ctx, db, messageID, "orders", func(tx *sql.Tx) error {
			// Your statements, in the same transaction.
			return nil
		})
		if err != nil {
			log.Fatal(err) // do not acknowledge: the broker delivers the message again
		}
		if isNew {
			fmt.Println("processed")
		} else {
			fmt.Println("duplicate")
		}
	}
}

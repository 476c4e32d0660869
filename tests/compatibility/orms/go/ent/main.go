package main

import (
	"context"
	"database/sql"
	"errors"
	"log"
	"shop/driver"
	"shop/ent/ent"
	"time"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
	_ "github.com/jackc/pgx/v5/stdlib"
)

func main() {
	db := driver.Must(sql.Open("pgx", driver.URL))
	client := ent.NewClient(ent.Driver(entsql.OpenDB(dialect.Postgres, db)))
	if err := client.Schema.Create(driver.Ctx); err != nil {
		log.Fatal(err)
	}
	driver.Run(func(eventID string, processedAt *time.Time) (bool, error) {
		tx := driver.Must(client.Tx(driver.Ctx))
		defer tx.Rollback()
		isNew, err := claim(driver.Ctx, tx, eventID, processedAt)
		if err != nil {
			return false, err
		}
		driver.Must(tx.ProcessedEvent.Get(driver.Ctx, eventID))
		return isNew, tx.Commit()
	})
}

// RECIPE

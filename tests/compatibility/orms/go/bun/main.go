package main

import (
	"context"
	"database/sql"
	"shop/driver"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
)

func main() {
	db := bun.NewDB(driver.Must(sql.Open("pgx", driver.URL)), pgdialect.New())
	driver.Run(func(eventID string, processedAt *time.Time) (isNew bool, err error) {
		err = db.RunInTx(driver.Ctx, nil, func(ctx context.Context, tx bun.Tx) error {
			if isNew, err = claim(ctx, tx, &ProcessedEvent{eventID, processedAt}); err != nil {
				return err
			}
			return tx.NewSelect().Model(&ProcessedEvent{EventID: eventID}).WherePK().Scan(ctx)
		})
		return isNew, err
	})
}

// RECIPE

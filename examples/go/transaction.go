package main

import (
	"context"
	"errors"
	"fmt"

	"kvnode"
)

// transfer moves an amount from one key to another, exactly once.
func transfer(ctx context.Context, kv *kvnode.Client, source, target string, amount int) error {
	var left, arrived int
	// The function runs again if another client changes one of the keys.
	err := kv.Transact(ctx, func(tx *kvnode.Tx) error {
		left, arrived = 0, 0
		if err := tx.GetMany(map[string]any{source: &left, target: &arrived}); err != nil {
			return err
		}
		if left < amount {
			return fmt.Errorf("%s has less than %d", source, amount)
		}
		left, arrived = left-amount, arrived+amount
		tx.Put(source, left)
		tx.Put(target, arrived)
		return nil
	})
	if errors.Is(err, kvnode.ErrOutcomeUnknown) {
		return fmt.Errorf("the amount may have been moved: %w", err)
	} else if err != nil {
		return err
	}
	fmt.Printf("%s: %d, %s: %d\n", source, left, target, arrived)
	return nil
}

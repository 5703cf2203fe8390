package main

import (
	"context"
	"errors"
	"fmt"

	"kvnode"
)

// watch prints the keys of a collection, and then every change exactly once, through failures of nodes.
func watch(ctx context.Context, collection *kvnode.Collection) error {
	for {
		// If the ring no longer has the missed changes, start again from the current values.
		if err := follow(ctx, collection); !errors.Is(err, kvnode.ErrHistoryGone) {
			return err
		}
	}
}

func follow(ctx context.Context, collection *kvnode.Collection) error {
	changes, err := collection.Watch(ctx, kvnode.Query{})
	if err != nil {
		return err
	}
	defer changes.Close()
	fmt.Println("listing")
	err = collection.List(ctx, kvnode.Query{Revision: changes.Revision()}, func(entry kvnode.Entry) error {
		fmt.Println("put", entry.Key, entry.Value)
		return nil
	})
	if err != nil {
		return err
	}
	for {
		events, err := changes.Next()
		if err != nil {
			return err
		}
		for _, event := range events {
			if event.Deleted {
				fmt.Println("delete", event.Key)
			} else {
				fmt.Println("put", event.Key, event.Value)
			}
		}
	}
}

// The Go client's side of "kvnode-benches width"; see benches/src/commands/width/programs.rs. Argument: ENDPOINTS.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"kvnode"
)

func call(ctx context.Context, kv *kvnode.Client, operation, key string, items int) (any, error) {
	query := kvnode.Query{Prefix: key}
	switch operation {
	case "Get":
		var document []any
		err := kv.Get(ctx, key, &document)
		return len(document), err
	case "Put":
		document := make([]any, items)
		for i := range document {
			document[i] = map[string]any{"id": i, "name": fmt.Sprint("user", i), "tags": []any{"a", "b"}}
		}
		_, err := kv.Put(ctx, key, document)
		return items, err
	case "List":
		listed := 0
		err := kv.List(ctx, query, func(kvnode.Entry) error { listed++; return nil })
		return listed, err
	case "Page":
		page, err := kv.Page(ctx, query, kvnode.Paging{Limit: uint32(items)})
		return len(page.Entries), err
	case "Count":
		return kv.Count(ctx, query)
	case "ReadMany":
		targets := map[string]any{}
		for i := 0; i < items; i++ {
			targets[fmt.Sprintf("%s%06d", key, i)] = new(string)
		}
		err, found := kv.GetMany(ctx, targets), 0
		for _, target := range targets {
			if *target.(*string) != "" {
				found++
			}
		}
		return found, err
	case "ReadEach":
		found := 0
		err := kv.Transact(ctx, func(tx *kvnode.Tx) error {
			for found = 0; found < items; found++ {
				if err := tx.Get(fmt.Sprintf("%s%06d", key, found), new(string)); err != nil {
					return err
				}
			}
			return nil
		})
		return found, err
	case "WriteMany":
		puts := make([]kvnode.Op, items)
		for i := range puts {
			puts[i] = kvnode.OpPut(fmt.Sprintf("%s%06d", key, i), strings.Repeat("v", 110))
		}
		_, err := kv.Commit(ctx, puts...)
		return items, err
	case "DeletePrefix":
		return kv.DeletePrefix(ctx, key)
	}
	return 0, nil
}

func main() {
	kv, err := kvnode.New(kvnode.Config{Endpoints: os.Args[1], Timeout: time.Minute})
	if err != nil {
		log.Fatal(err)
	}
	defer kv.Close()
	for {
		var operation, key string
		var items int
		if _, err := fmt.Scanln(&operation, &key, &items); err != nil {
			return
		}
		if handled, err := call(context.Background(), kv, operation, key, items); err != nil {
			fmt.Printf("%q\n", err)
		} else {
			fmt.Println(handled)
		}
	}
}

// The Go client's side of "kvnode-benches width"; see benches/src/commands/width/programs.rs. Argument: ENDPOINTS.
package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"kvnode"
)

func catchUp(ctx context.Context, kv *kvnode.Client, token string, changes int) (events int, err error) {
	position, err := base64.StdEncoding.DecodeString(token)
	if err != nil {
		return 0, err
	}
	watch, err := kv.WatchChanges(ctx, kvnode.ChangeQuery{Prefix: "changed/", Positions: [][]byte{position}, WholeTransactions: true})
	if err != nil {
		return 0, err
	}
	defer watch.Close()
	for events < changes && err == nil {
		var batch kvnode.Changes
		batch, err = watch.Next()
		events += len(batch.Events)
	}
	return events, err
}

func call(ctx context.Context, kv *kvnode.Client, operation, key string, items int) (any, error) {
	query := kvnode.Query{Prefix: key, Reverse: operation == "ListReversed"}
	switch operation {
	case "ListBetween":
		query.After, query.Before = key+"000000", fmt.Sprintf("%s%06d", key, items+1)
	case "Folders", "Usage":
		query.Delimiter = "/"
	case "CountMatches":
		query.Where = "name != null"
	case "OrderBy":
		query.OrderBy = "n"
	}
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
	case "List", "ListReversed", "ListBetween":
		listed := 0
		err := kv.List(ctx, query, func(kvnode.Entry) error { listed++; return nil })
		return listed, err
	case "Page", "Folders", "OrderBy":
		page, err := kv.Page(ctx, query, kvnode.Paging{Limit: uint32(items)})
		return len(page.Entries) + len(page.Folders), err
	case "Count", "CountMatches":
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
	case "Usage":
		usage, err := kv.Usage(ctx, query)
		return len(usage.Folders), err
	case "Ttl":
		if ttl, err := kv.TTL(ctx, key); ttl == 0 {
			return 0, err
		}
		return items, nil
	case "GetBytes":
		var value []byte
		err := kv.Get(ctx, key, &value)
		return len(value) / 1000, err
	case "PutBytes":
		_, err := kv.Put(ctx, key, bytes.Repeat([]byte("v"), items*1000))
		return items, err
	case "ListAndWrite", "CountAndWrite":
		var found any
		err := kv.Transact(ctx, func(tx *kvnode.Tx) (err error) {
			if operation == "CountAndWrite" {
				found, err = tx.Count(key)
			} else {
				var entries []kvnode.Entry
				entries, err = tx.ListRange(kvnode.Query{Prefix: key, KeysOnly: true}, 0)
				found = len(entries)
			}
			tx.Put("summary", strings.Repeat("v", 110))
			return err
		})
		return found, err
	case "Increment":
		return items, kv.Transact(ctx, func(tx *kvnode.Tx) error {
			for i := 0; i < items; i++ {
				tx.Add(fmt.Sprintf("%s%06d", key, i), 1)
			}
			return nil
		})
	case "WatchWhole":
		return catchUp(ctx, kv, key, items)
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

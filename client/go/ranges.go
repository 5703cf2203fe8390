package kvnode

// Listings and counts in a collection's part of a transaction.

import (
	"strings"

	pb "kvnode/v1"
)

const rangeKeysMax = 10_000

// List returns the first keys with a prefix in byte order, including the transaction's own writes. A limit of 0 returns all.
// The transaction runs again if another client adds, changes or deletes a key among them. It works only in a collection.
func (tx *Tx) List(prefix string, limit int) (entries []Entry, err error) {
	for after := ""; ; after = entries[len(entries)-1].Key {
		wanted := limit - len(entries)
		if limit <= 0 || wanted > rangeKeysMax {
			wanted = rangeKeysMax
		}
		page, err := tx.readRange(&pb.ItemRange{Prefix: prefix, After: after, Limit: uint32(wanted)})
		if err != nil {
			return nil, err
		}
		for _, item := range page.Items {
			entries = append(entries, Entry{Key: item.Key, Value: decode(item.Value), Version: item.Version})
		}
		if !page.IsMore || len(entries) == limit || len(entries) == 0 {
			return entries, nil
		}
	}
}

// Count returns the number of keys with a prefix, including the transaction's own writes.
// The transaction runs again if another client changes that number. It works only in a collection.
func (tx *Tx) Count(prefix string) (uint64, error) {
	page, err := tx.readRange(&pb.ItemRange{Prefix: prefix, CountOnly: true})
	if err != nil {
		return 0, err
	}
	// Whether a write changes the count depends on whether its key exists, so the commit must check that too.
	var unread []string
	for _, key := range tx.order {
		if !strings.HasPrefix(key, prefix) {
			continue
		}
		tx.used[key] = true
		if _, isFetched := tx.fetched[key]; !isFetched {
			unread = append(unread, key)
		}
	}
	tx.run.fail(readAll(unread, tx.fetched, tx.run.readItems))
	return page.Count, tx.run.err
}

func (tx *Tx) readRange(wanted *pb.ItemRange) (page *pb.ItemRangeResult, err error) {
	if !tx.keys.isCollection {
		tx.run.fail(malformed("a transaction cannot list or count plain keys", "keep the keys in a collection, and use tx.Collection(name)"))
	}
	if tx.run.err != nil {
		return nil, tx.run.err
	}
	tx.prefixes[wanted.Prefix] = true
	var writes []Op
	for _, op := range tx.writes() {
		if strings.HasPrefix(op.key, wanted.Prefix) {
			writes = append(writes, op)
		}
	}
	if err = tx.run.reserve(); err == nil {
		page, err = tx.run.itemLog.readRange(tx.run.ctx, writes, wanted)
	}
	tx.run.fail(err)
	return page, err
}

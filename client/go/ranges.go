package kvnode

// Listings and counts of either kind of keys in a transaction.

import (
	"strings"

	pb "kvnode/v1"
)

const rangeKeysMax = 10_000

// List returns the first keys with a prefix in byte order, including the transaction's own writes. A limit of 0 returns all.
// The transaction runs again if another client adds, changes or deletes a key among them.
func (tx *Tx) List(prefix string, limit int) ([]Entry, error) {
	return tx.ListRange(Query{Prefix: prefix}, limit)
}

// ListRange is [Tx.List] for a query, which may have Prefix, After, Before, Reverse, Where, Params and KeysOnly.
func (tx *Tx) ListRange(q Query, limit int) (entries []Entry, err error) {
	for ; ; q.After = entries[len(entries)-1].Key {
		wanted := limit - len(entries)
		if limit <= 0 || wanted > rangeKeysMax {
			wanted = rangeKeysMax
		}
		page, err := tx.readRange(q, &pb.ItemRange{Limit: uint32(wanted), KeysOnly: q.KeysOnly})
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
// The transaction runs again if another client changes that number. For plain keys, it does after any write of such a key.
func (tx *Tx) Count(prefix string) (uint64, error) { return tx.CountRange(Query{Prefix: prefix}) }

// CountRange is [Tx.Count] for a query, as in [Tx.ListRange].
func (tx *Tx) CountRange(q Query) (uint64, error) {
	page, err := tx.readRange(q, &pb.ItemRange{CountOnly: true})
	if err != nil || !tx.keys.isCollection {
		return page.GetCount(), err
	}
	// Whether a write changes the count depends on whether its key exists, so the commit must check that too.
	var unread []string
	for _, key := range tx.order {
		if !q.covers(key) {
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

// covers reports whether a key has the prefix, and lies between the bounds.
func (q Query) covers(key string) bool {
	low, high := q.After, q.Before
	if q.Reverse {
		low, high = high, low
	}
	return strings.HasPrefix(key, q.Prefix) && (low == "" || low < key) && (high == "" || key < high)
}

// readRange reads the keys of a query, in the form that wanted asks for.
func (tx *Tx) readRange(q Query, wanted *pb.ItemRange) (page *pb.ItemRangeResult, err error) {
	if q.Revision != 0 || q.MaxAge != 0 || q.Partial || q.Delimiter+q.OrderBy != "" {
		tx.run.fail(malformed("the query has a field that a transaction cannot list with",
			"select the keys by Prefix, After, Before, Reverse and Where, or list outside the transaction"))
	}
	wanted.Prefix, wanted.After, wanted.Before, wanted.Reverse = q.Prefix, q.After, q.Before, q.Reverse
	wanted.Filter, err = tx.keys.filter(q)
	if tx.run.fail(err); tx.run.err != nil {
		return nil, tx.run.err
	}
	writes, err := tx.writesIn(q)
	if err != nil {
		return nil, err
	}
	if !tx.keys.isCollection {
		tx.run.isConsistent = false
		page, err = tx.run.log.readRange(tx.run.ctx, writes, wanted)
	} else {
		tx.prefixes[q.Prefix] = true
		if err = tx.run.reserve(); err == nil {
			page, err = tx.run.itemLog.readRange(tx.run.ctx, writes, wanted)
		}
	}
	if err == nil && !page.ConfirmsOptions && (q.Reverse || q.Before+q.Where != "") {
		page, err = nil, unknownListingOption()
	}
	tx.run.fail(err)
	return page, err
}

// writesIn returns the writes in the range of a query, after it has settled the additions there.
func (tx *Tx) writesIn(q Query) (writes []Op, err error) {
	var added []string
	for _, key := range sortedKeys(tx.added) {
		if q.covers(key) {
			added = append(added, key)
		}
	}
	if err := tx.fetch(added); err != nil {
		return nil, err
	}
	for _, key := range added {
		if err := tx.settle(key); err != nil {
			return nil, err
		}
	}
	for _, op := range tx.writes() {
		if q.covers(op.key) {
			writes = append(writes, op)
		}
	}
	return writes, nil
}

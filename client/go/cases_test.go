package kvnode

// The table of cases that the clients of all languages share.

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"
)

type step struct {
	Op, Key, If, Error  string
	Value, Old, Result  json.RawMessage
	TTL                 time.Duration
	KeepTTL             bool `json:"keep_ttl"`
	After, Before       string
	Reverse             bool
	Limit               int
	Transaction, Commit []step
}

// caseRun runs the steps of one case on plain keys or in a collection.
type caseRun struct {
	*testing.T
	kv   *Client
	keys KeySpace
}

func (r caseRun) locate(key string) (KeySpace, string) {
	if strings.HasPrefix(key, "plain/") {
		return r.kv.KeySpace, r.Name() + key
	}
	return r.keys, r.Name() + key
}

func (r caseRun) op(s step) Op {
	_, key := r.locate(s.Key)
	var options []Option
	if s.If == "absent" {
		options = append(options, IfAbsent())
	}
	if s.TTL > 0 {
		options = append(options, WithTTL(s.TTL*time.Second))
	}
	if s.KeepTTL {
		options = append(options, KeepTTL())
	}
	return map[string]Op{
		"get": OpGet(key), "put": OpPut(key, s.Value, options...), "delete": OpDelete(key), "add": OpAdd(key, s.Value, options...),
		"test_and_set": OpCompareAndSwap(key, s.Old, s.Value, options...),
		"merge_patch":  OpPatch(key, s.Value, options...), "json_patch": OpPatch(key, s.Value, options...),
	}[s.Op]
}

// check takes a missing key for null.
func (r caseRun) check(s step, result Result) error {
	if result.Err != nil && !(s.Op == "get" && errors.Is(result.Err, ErrNotFound)) {
		return result.Err
	}
	if s.Op == "delete" {
		result.Value = result.Existed
	}
	if s.Result != nil {
		equal(r.T, []any{s.Op, s.Key, result.Value}, []any{s.Op, s.Key, decode(must(encode(s.Result)))})
	}
	return nil
}

func (r caseRun) single(s step) (result Result) {
	switch keys, key := r.locate(s.Key); {
	case s.Op == "get":
		result.Entry, result.Err = keys.Entry(ctx, key)
	case s.Op == "set_ttl" && s.TTL == 0:
		_, result.Err = keys.RemoveTTL(ctx, key)
	case s.Op == "set_ttl":
		_, result.Err = keys.SetTTL(ctx, key, s.TTL*time.Second)
	default:
		var err error
		result, err = keys.do(ctx, r.op(s))
		result.Err = err
	}
	return result
}

func (r caseRun) inTransaction(tx *Tx, s step) (result Result) {
	keys, key := r.locate(s.Key)
	if keys.isCollection {
		tx = tx.Collection(keys.collection)
	}
	switch op := r.op(s); {
	case s.Op == "get":
		result.Err = tx.Get(key, &result.Value)
	case s.Op == "set_ttl":
		// A function has no such call, and writes the value again.
		if result.Err = tx.Get(key, &result.Value); result.Err == nil {
			tx.write(r.op(step{Op: "put", Key: s.Key, Value: must(json.Marshal(result.Value)), TTL: s.TTL}), must(encode(result.Value)))
		}
	case s.Op == "incr":
		tx.Add(key, s.Value)
	case s.Op == "ls" || s.Op == "count":
		result.Value, result.Err = s.readRange(tx, key)
	case s.Op == "put":
		tx.write(op, op.value)
	case s.Op == "delete":
		// A read would evaluate the key's additions, which a delete alone discards.
		result.Existed = s.Result != nil && tx.Get(key, new(any)) == nil
		tx.Delete(key)
	default:
		if result.Err = tx.update(op); result.Err == nil {
			result.Err = tx.Get(key, &result.Value)
		}
	}
	return result
}

func (s step) readRange(tx *Tx, prefix string) (any, error) {
	q := Query{Prefix: prefix, Reverse: s.Reverse}
	if s.After != "" {
		q.After = prefix + s.After
	}
	if s.Before != "" {
		q.Before = prefix + s.Before
	}
	if s.Op == "count" {
		count, err := tx.CountRange(q)
		return int64(count), err
	}
	entries, err := tx.ListRange(q, s.Limit)
	names := []any{}
	for _, entry := range entries {
		names = append(names, strings.TrimPrefix(entry.Key, prefix))
	}
	return names, err
}

func (r caseRun) run(s step) error {
	if s.Transaction != nil {
		return r.kv.Transact(ctx, func(tx *Tx) error {
			for _, inner := range s.Transaction {
				if err := r.check(inner, r.inTransaction(tx, inner)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if s.Commit == nil {
		return r.check(s, r.single(s))
	}
	return r.commit(s.Commit)
}

func (r caseRun) commit(steps []step) (err error) {
	var plain, own []step
	c := &commit{log: &txLog{transport: r.keys.transport}, collection: r.keys.collection}
	for _, s := range steps {
		if keys, _ := r.locate(s.Key); keys == r.keys {
			own, c.itemOps = append(own, s), append(c.itemOps, r.op(s))
		} else {
			plain, c.plainOps = append(plain, s), append(c.plainOps, r.op(s))
		}
	}
	var results []Result
	if len(plain) == 0 {
		results, err = r.keys.Commit(ctx, c.itemOps...)
	} else {
		// The public call takes one kind of keys.
		results, err = c.send(ctx)
	}
	for i, s := range append(plain, own...) {
		if err == nil && s.Op == "delete" && errors.Is(results[i].Err, ErrNotFound) {
			results[i].Err = nil
		}
		if err == nil {
			err = r.check(s, results[i])
		}
	}
	return err
}

func TestTheCasesOfAllClients(t *testing.T) {
	var table struct {
		Cases []struct {
			Name          string
			Before, After map[string]json.RawMessage
			Steps         []step
			Expiring      []string
		}
	}
	ok(json.Unmarshal([]byte(readText("../cases.json")), &table))
	equal(t, len(table.Cases) > 10, true)
	for _, c := range table.Cases {
		t.Run(c.Name, func(t *testing.T) {
			inBothKeySpaces(t, func(t *testing.T, keys KeySpace, _ string) {
				r := caseRun{t, &Client{KeySpace: KeySpace{transport: keys.transport}}, keys}
				for key, value := range c.Before {
					ok(r.run(step{Op: "put", Key: key, Value: value}))
				}
				for i, s := range c.Steps {
					if err := r.run(s); s.Error != "" {
						fails(t, err, s.Error, ErrNotApplied)
					} else if err != nil {
						t.Fatal("step", i, err)
					}
				}
				for name, value := range c.After {
					ok(r.run(step{Op: "get", Key: name, Result: value}))
					keys, key := r.locate(name)
					ttl, _ := keys.TTL(ctx, key)
					isExpiring := false
					for _, expiring := range c.Expiring {
						isExpiring = isExpiring || expiring == name
					}
					equal(t, []any{name, ttl > 0}, []any{name, isExpiring})
				}
			})
		})
	}
}

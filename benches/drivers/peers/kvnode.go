package main

import (
	"strings"
	"time"

	"kvnode"
)

// ring uses the plain keys, or one collection.
type ring struct {
	addresses []string
	spaceOf   func(*kvnode.Client) kvnode.KeySpace
	keys      kvnode.KeySpace
}

func newClient(endpoints ...string) *kvnode.Client {
	return checked(kvnode.New(kvnode.Config{Endpoints: strings.Join(endpoints, ","), Timeout: time.Minute}))
}

func newPlainKeys(addresses []string) system {
	return newRing(addresses, func(c *kvnode.Client) kvnode.KeySpace { return c.KeySpace })
}

func newCollection(addresses []string) system {
	return newRing(addresses, func(c *kvnode.Client) kvnode.KeySpace { return c.Collection("peers").KeySpace })
}

func newRing(addresses []string, spaceOf func(*kvnode.Client) kvnode.KeySpace) system {
	return &ring{addresses, spaceOf, spaceOf(newClient(addresses...))}
}

func (r *ring) create(key string, value []byte) { r.write(key, value) }
func (r *ring) createAccount(name string)       { checked(r.keys.Put(ctx, name, 0)) }
func (r *ring) write(key string, value []byte)  { checked(r.keys.Put(ctx, key, value)) }
func (r *ring) read(key string)                 { check(r.keys.Get(ctx, key, new([]byte))) }

func (r *ring) balance(account string) (balance int) {
	check(r.keys.Get(ctx, account, &balance))
	return balance
}

func (r *ring) transfer(from, to string) {
	check(r.keys.Transact(ctx, func(tx *kvnode.Tx) error {
		var source, target int
		err := tx.GetMany(map[string]any{from: &source, to: &target})
		tx.Put(from, source-1)
		tx.Put(to, target+1)
		return err
	}))
}

func (r *ring) transferBlindly(from, to string) {
	checked(r.keys.Commit(ctx, kvnode.OpAdd(from, -1), kvnode.OpAdd(to, 1)))
}

func (r *ring) watch(number int, receive func([]byte)) func() {
	client := newClient(r.addresses[number%len(r.addresses)])
	changes := checked(r.spaceOf(client).Watch(ctx, kvnode.Query{Prefix: watchedKey}))
	go func() {
		for {
			events, err := changes.Next()
			if err != nil {
				return
			}
			for _, event := range events {
				receive(event.Value.([]byte))
			}
		}
	}()
	return client.Close
}

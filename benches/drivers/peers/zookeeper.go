package main

import (
	"io"
	"log"
	"strconv"
	"time"

	"github.com/samuel/go-zookeeper/zk"
)

// zooKeeper is called at its leader, which has the first address. The client pipelines its calls on one session.
type zooKeeper struct {
	addresses []string
	leader    *zk.Conn
}

func openSession(address string) *zk.Conn {
	conn, _, err := zk.Connect([]string{address}, time.Minute, zk.WithLogger(log.New(io.Discard, "", 0)))
	return checked(conn, err)
}

func newZooKeeper(addresses []string) system { return &zooKeeper{addresses, openSession(addresses[0])} }

func (z *zooKeeper) create(key string, value []byte) {
	checked(z.leader.Create("/"+key, value, 0, zk.WorldACL(zk.PermAll)))
}

func (z *zooKeeper) createAccount(name string)      { z.create(name, []byte("0")) }
func (z *zooKeeper) write(key string, value []byte) { checked(z.leader.Set("/"+key, value, -1)) }

func (z *zooKeeper) get(key string) (value []byte, version int32) {
	value, stat, err := z.leader.Get("/" + key)
	check(err)
	return value, stat.Version
}

// overlapped takes the place of asynchronous calls, which this client lacks.
func overlapped(first, second func()) {
	done := make(chan struct{})
	go func() {
		second()
		close(done)
	}()
	first()
	<-done
}

func (z *zooKeeper) read(key string) {
	overlapped(func() { checked(z.leader.Sync("/" + key)) }, func() { z.get(key) })
}

func (z *zooKeeper) balance(account string) int {
	value, _ := z.get(account)
	return checked(strconv.Atoi(string(value)))
}

func (z *zooKeeper) transfer(from, to string) {
	for {
		debit, credit := &zk.SetDataRequest{Path: "/" + from}, &zk.SetDataRequest{Path: "/" + to}
		overlapped(func() { debit.Data, debit.Version = z.get(from) }, func() { credit.Data, credit.Version = z.get(to) })
		debit.Data, credit.Data = added(debit.Data, -1), added(credit.Data, 1)
		if _, err := z.leader.Multi(debit, credit); err != zk.ErrBadVersion {
			check(err)
			return
		}
	}
}

func (z *zooKeeper) watch(number int, receive func([]byte)) func() {
	conn := openSession(z.addresses[number%len(z.addresses)])
	_, _, changed, err := conn.GetW("/" + watchedKey)
	check(err)
	go func() {
		// An event has no value. The read that fetches it also sets the next watch.
		for (<-changed).Type == zk.EventNodeDataChanged {
			var value []byte
			if value, _, changed, err = conn.GetW("/" + watchedKey); err != nil {
				return
			}
			receive(value)
		}
	}()
	return conn.Close
}

package main

import (
	"strconv"

	"google.golang.org/grpc"

	// The benchmark generates it from proto/etcd.
	pb "etcd/etcdserverpb"
)

// etcd is called at its leader, which has the first address.
type etcd struct {
	addresses []string
	kv        pb.KVClient
}

// dialEtcd sets the same windows as kvnode's client, which saves gRPC's pings.
func dialEtcd(address string) *grpc.ClientConn {
	return checked(grpc.Dial(address, grpc.WithInsecure(), grpc.WithNoProxy(),
		grpc.WithInitialWindowSize(2<<20), grpc.WithInitialConnWindowSize(16<<20)))
}

func newEtcd(addresses []string) system {
	return &etcd{addresses, pb.NewKVClient(dialEtcd(addresses[0]))}
}

func (e *etcd) create(key string, value []byte) { e.write(key, value) }
func (e *etcd) createAccount(name string)       { e.write(name, []byte("0")) }
func (e *etcd) read(key string)                 { e.get(key) }
func (e *etcd) balance(account string) int      { return checked(strconv.Atoi(string(e.get(account)))) }

func (e *etcd) write(key string, value []byte) {
	checked(e.kv.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: value}))
}

func (e *etcd) get(key string) []byte {
	return checked(e.kv.Range(ctx, &pb.RangeRequest{Key: []byte(key)})).Kvs[0].Value
}

func (e *etcd) transfer(from, to string) {
	reads := &pb.TxnRequest{}
	for _, account := range []string{from, to} {
		read := &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(account)}}
		reads.Success = append(reads.Success, &pb.RequestOp{Request: read})
	}
	// A commit that fails returns the new balances, which saves the next read.
	for response := checked(e.kv.Txn(ctx, reads)); ; {
		commit := &pb.TxnRequest{Failure: reads.Success}
		for i, change := range []int{-1, 1} {
			account := response.Responses[i].GetResponseRange().Kvs[0]
			unchanged := &pb.Compare_ModRevision{ModRevision: account.ModRevision}
			commit.Compare = append(commit.Compare, &pb.Compare{Key: account.Key, Target: pb.Compare_MOD, TargetUnion: unchanged})
			put := &pb.PutRequest{Key: account.Key, Value: added(account.Value, change)}
			commit.Success = append(commit.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		if response = checked(e.kv.Txn(ctx, commit)); response.Succeeded {
			return
		}
	}
}

// added changes a decimal number.
func added(number []byte, change int) []byte {
	return []byte(strconv.Itoa(checked(strconv.Atoi(string(number))) + change))
}

func (e *etcd) watch(number int, receive func([]byte)) func() {
	conn := dialEtcd(e.addresses[number%len(e.addresses)])
	stream := checked(pb.NewWatchClient(conn).Watch(ctx))
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(watchedKey)}}
	check(stream.Send(&pb.WatchRequest{RequestUnion: create}))
	checked(stream.Recv())
	go func() {
		for {
			response, err := stream.Recv()
			if err != nil {
				return
			}
			for _, event := range response.Events {
				receive(event.Kv.Value)
			}
		}
	}()
	return func() { conn.Close() }
}

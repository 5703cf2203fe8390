package main

import (
	"context"
	"fmt"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	kv "example/kvnode/v1"
)

// watch prints the keys of a collection, and then every change exactly once, through failures of nodes.
func watch(ctx context.Context, nodes *Nodes, collection string) error {
	f := follower{collection: collection}
	for {
		err := nodes.retry(ctx, func(conn *grpc.ClientConn) error { return f.follow(ctx, conn) })
		if status.Code(err) == codes.OutOfRange {
			// The ring does not have the next revision any more.
			f.next = 0
		} else if err != nil {
			return err
		}
	}
}

type follower struct {
	collection string
	ring       string
	// The first revision that has not been shown. It is 0 until the keys have been listed.
	next uint64
}

// follow returns nil when the watch has to be opened again.
func (f *follower) follow(ctx context.Context, conn *grpc.ClientConn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	client := kv.NewCollectionsClient(conn)
	stream, err := client.Watch(ctx, &kv.WatchRequest{Collection: f.collection, From: f.next})
	if err != nil {
		return err
	}
	for {
		response, err := stream.Recv()
		switch {
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		case f.next == 0:
			if err := f.listKeys(ctx, client, response.Revision); err != nil {
				return err
			}
			f.ring = response.Ring
		case response.Ring != "" && response.Ring != f.ring:
			// The ring was recreated, so its revisions mean something else.
			f.next = 0
			return nil
		}
		for _, event := range response.Events {
			show(event.Item)
		}
		f.next = response.Revision + 1
	}
}

func (f *follower) listKeys(ctx context.Context, client kv.CollectionsClient, revision uint64) error {
	fmt.Println("listing")
	request := &kv.RangeRequest{Collection: f.collection, Revision: revision, Limit: 1000}
	for {
		page, err := client.Range(ctx, request)
		if err != nil {
			return err
		}
		for _, item := range page.Items {
			show(item)
			request.After = item.Key
		}
		if !page.IsMore {
			return nil
		}
	}
}

func show(item *kv.Item) {
	switch kind := item.GetValue().GetKind().(type) {
	case nil:
		fmt.Println("delete", item.Key)
	case *kv.Value_StringValue:
		fmt.Println("put", item.Key, kind.StringValue)
	default:
		fmt.Println("put", item.Key, item.Value)
	}
}

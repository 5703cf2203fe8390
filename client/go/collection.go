package kvnode

import (
	"context"

	pb "kvnode/v1"
)

// Collection is a set of keys with one order of changes, a history, leases and locks.
type Collection struct {
	KeySpace
	client *Client
}

// MovePrefix renames all keys with a prefix in one revision, and returns their number. They keep their values and leases.
// It fails with [ErrConflict] if a key already has the new prefix. After an unknown outcome, you can call it again.
func (c *Collection) MovePrefix(ctx context.Context, from, to string) (moved uint64, err error) {
	request := &pb.MovePrefixRequest{Collection: c.collection, From: from, To: to}
	response, err := pb.NewCollectionsClient(c.transport).MovePrefix(ctx, request)
	return response.GetMoved(), err
}

// MovePrefixPart is like [Collection.MovePrefix], which moves at most 20,000 keys, but moves only the first ones.
// Repeat it until it returns 0. Other keys may have the new prefix, but none is overwritten.
func (c *Collection) MovePrefixPart(ctx context.Context, from, to string) (moved uint64, err error) {
	request := &pb.MovePrefixRequest{Collection: c.collection, From: from, To: to, InParts: true}
	response, err := pb.NewCollectionsClient(c.transport).MovePrefix(ctx, request)
	return response.GetMoved(), err
}

// SetKeyQuota makes the ring refuse every write that would raise the number of keys above a limit. 0 removes the limit.
func (c *Collection) SetKeyQuota(ctx context.Context, keys uint64) error {
	request := &pb.SetQuotaRequest{Collection: c.collection, KeyQuota: &pb.SetQuotaRequest_QuotaKeys{QuotaKeys: keys}}
	if keys == 0 {
		request.KeyQuota = &pb.SetQuotaRequest_NoKeyQuota{NoKeyQuota: true}
	}
	_, err := pb.NewCollectionsClient(c.transport).SetQuota(ctx, request)
	return err
}

func (k KeySpace) deleteSpan(ctx context.Context, span *pb.Span) (uint64, error) {
	request := &pb.EditRequest{Collection: k.collection, Then: []*pb.EditOperation{deleteItems(span)}}
	response, err := pb.NewCollectionsClient(k.transport).Edit(ctx, request)
	if err != nil {
		return 0, err
	}
	if len(response.Results) != 1 {
		return 0, resultsMissing()
	}
	return response.Results[0].GetDelete().GetCount(), nil
}

func keySpan(key string) *pb.Span { return &pb.Span{Kind: &pb.Span_Key{Key: key}} }

func prefixSpan(prefix string) *pb.Span { return &pb.Span{Kind: &pb.Span_Prefix{Prefix: prefix}} }

func deleteItems(span *pb.Span) *pb.EditOperation {
	return &pb.EditOperation{Kind: &pb.EditOperation_Delete{Delete: &pb.DeleteItems{Span: span}}}
}

func firstItem(page *pb.RangeResponse) *pb.Item {
	if len(page.GetItems()) == 0 {
		return nil
	}
	return page.Items[0]
}

// readItem returns nil for a missing key.
func (k KeySpace) readItem(ctx context.Context, key string) (*pb.Item, error) {
	page, err := pb.NewCollectionsClient(k.transport).Range(ctx, &pb.RangeRequest{Collection: k.collection, Span: keySpan(key)})
	return firstItem(page), err
}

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

func readItems(span *pb.Span, shows pb.Shows) *pb.EditOperation {
	return &pb.EditOperation{Kind: &pb.EditOperation_Range{Range: &pb.RangeRequest{Span: span, Shows: shows}}}
}

func firstItem(page *pb.RangeResponse) *pb.Item {
	if len(page.GetItems()) == 0 {
		return nil
	}
	return page.Items[0]
}

// readItem returns a key, or nil, and the revision that was read.
func (k KeySpace) readItem(ctx context.Context, key string, revision uint64) (*pb.Item, uint64, error) {
	request := &pb.RangeRequest{Collection: k.collection, Span: keySpan(key), Revision: revision}
	page, err := pb.NewCollectionsClient(k.transport).Range(ctx, request)
	return firstItem(page), page.GetRevision(), err
}

// readMany adds keys to found, with nil for a missing one, and returns the revision that was read. 0 reads the current one.
func (k KeySpace) readMany(ctx context.Context, keys []string, revision uint64, found map[string]*pb.Item) (uint64, error) {
	for size := operationsPerCallMax; len(keys) > 0; {
		if size > len(keys) {
			size = len(keys)
		}
		items, readRevision, err := k.readBatch(ctx, keys[:size], revision)
		if (hasCode(err, codeChangeTooLarge) || hasCode(err, codeValueOmitted)) && size > 1 {
			size = (size + 1) / 2
			continue
		} else if err != nil {
			return revision, err
		}
		if revision == 0 {
			revision = readRevision
		}
		for i, item := range items {
			found[keys[i]] = item
		}
		keys = keys[size:]
	}
	return revision, nil
}

// readBatch is readItem for several keys in one call.
func (k KeySpace) readBatch(ctx context.Context, keys []string, revision uint64) ([]*pb.Item, uint64, error) {
	if len(keys) == 1 {
		item, readRevision, err := k.readItem(ctx, keys[0], revision)
		return []*pb.Item{item}, readRevision, err
	}
	request, response := &pb.EditRequest{Collection: k.collection}, &pb.EditResponse{}
	for _, key := range keys {
		op := readItems(keySpan(key), pb.Shows_SHOWS_ALL)
		op.GetRange().Revision, request.Then = revision, append(request.Then, op)
	}
	if err := k.transport.unary(ctx, editMethod, request, response, read); err != nil {
		return nil, 0, err
	}
	if len(response.Results) != len(keys) {
		return nil, 0, resultsMissing().ofRead()
	}
	items := make([]*pb.Item, len(keys))
	for i, result := range response.Results {
		items[i] = firstItem(result.GetRange())
	}
	return items, response.Revision, nil
}

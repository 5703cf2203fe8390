package kvnode

import (
	"context"

	pb "kvnode/v1"
)

// Paging selects one page of a listing. Its zero value selects the first 1000 keys.
type Paging struct {
	// Limit is the most keys and folders together, up to 10,000.
	Limit uint32
	// After starts the page after this key or folder, which need not exist.
	After string
	// Token is the [Page.Next] of the previous page. The query and the other fields, except Limit, must stay the same.
	Token []byte
	// Delimiter replaces each key that has it after the prefix by its folder: the key up to and including the delimiter.
	Delimiter string
}

// Page is a part of a listing.
type Page struct {
	Entries []Entry
	Folders []string
	// Next is the token of the next page, and empty after the last. A page before the last may be short, or even empty.
	Next []byte
}

// Page returns one page of the selected keys. It is as consistent as [KeySpace.List].
func (k KeySpace) Page(ctx context.Context, q Query, paging Paging) (Page, error) {
	request, err := k.pageRequest(q)
	if err != nil {
		return Page{}, err
	}
	request.Limit, request.After, request.Page, request.Delimiter = paging.Limit, paging.After, paging.Token, paging.Delimiter
	response, err := pb.NewDocumentsClient(k.transport).Page(ctx, request)
	if err != nil {
		return Page{}, err
	}
	page := Page{Folders: response.Folders, Next: response.NextPage}
	for _, document := range response.Documents {
		page.Entries = append(page.Entries, documentEntry(document))
	}
	return page, nil
}

// Count returns the number of the selected keys. It is as consistent as [KeySpace.List].
func (k KeySpace) Count(ctx context.Context, q Query) (count uint64, err error) {
	request, err := k.pageRequest(q)
	if err != nil {
		return 0, err
	}
	request.Shows = pb.Shows_SHOWS_COUNT
	for {
		response, err := pb.NewDocumentsClient(k.transport).Page(ctx, request)
		if err != nil {
			return 0, err
		}
		count += response.Count
		if request.Page = response.NextPage; len(request.Page) == 0 {
			return count, nil
		}
	}
}

func (k KeySpace) pageRequest(q Query) (_ *pb.PageRequest, err error) {
	request := &pb.PageRequest{Collection: k.collection, Prefix: q.Prefix, Reverse: q.Reverse, Revision: q.Revision}
	if q.KeysOnly {
		request.Shows = pb.Shows_SHOWS_KEYS
	}
	// The node decides which pages it can reverse.
	q.Reverse = false
	request.Filter, err = k.filter(q)
	return request, err
}

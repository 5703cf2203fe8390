package kvnode

// The one pager, which lists, finds and counts keys of either kind.

import (
	"context"
	"errors"
	"fmt"
	"sort"
	"time"

	pb "kvnode/v1"
)

// Query selects keys. Its zero value selects all of them. All fields combine, or the error says why they cannot.
type Query struct {
	Prefix string
	// Where is an expression that documents must match, such as "city == $city and age >= 30".
	Where string
	// Params has the value of each $name in Where. Pass all text from users this way.
	Params map[string]any
	// KeysOnly leaves the values out of a listing.
	KeysOnly bool
	// Revision is for collections. A listing shows this revision, and a watch starts after it. 0 is the current one.
	Revision uint64

	// The remaining fields are for listings and counts, and not for watches.

	// OrderBy is a field by which the documents are ordered, instead of by their keys. An index must have it as its
	// last field, and Where must fix that index's earlier ones with ==. It excludes After, Before and Delimiter.
	OrderBy string
	// Reverse starts with the last key.
	Reverse bool
	// The listing starts after the key or folder After, and ends before Before. They need not exist.
	// In reverse, After is the higher one.
	After, Before string
	// Delimiter replaces each key that has it after the prefix by its folder: the key up to and including the delimiter.
	Delimiter string
	// MaxAge, unless it is 0, lets any reachable replica of at most this age answer. It may be [AnyAge].
	MaxAge time.Duration
	// Partial leaves out the partitions of plain keys that cannot be read. If there are any, [KeySpace.List] and
	// [KeySpace.Count] read all others, and then return [ErrPartial].
	Partial bool
}

// Paging selects one page of a listing. Its zero value selects the first 1000 keys.
type Paging struct {
	// Limit is the most keys and folders together, up to 10,000.
	Limit uint32
	// Token is the [Page.Next] of the previous page. The query and the other fields, except Limit, must stay the same.
	Token []byte
	// After and Delimiter replace those of the query, unless they are empty.
	After, Delimiter string
}

// Page is a part of a listing.
type Page struct {
	Entries []Entry
	Folders []string
	// Next is the token of the next page, and empty after the last. A page before the last may be short, or even empty.
	Next []byte
	// Age is that of the oldest replica that a stale read has used, as in [Stale].
	Age time.Duration
	// MissingPartitions are those that a partial read has left out.
	MissingPartitions []uint32
	// UndecidedKeys are the locked keys that it has left out, because it could not learn their transactions' outcomes.
	UndecidedKeys []string
}

// filter checks a query, and returns its expression.
func (k KeySpace) filter(q Query) (filter *pb.Filter, err error) {
	switch {
	case k.isCollection && k.collection == "":
		// A listing would take it for the plain keys.
		return nil, unnamedCollection()
	case q.Revision != 0 && !k.isCollection:
		return nil, malformed("plain keys have no revisions", "leave out Revision, or use a collection")
	case q.Where == "" && len(q.Params) > 0:
		return nil, malformed("the query has Params, but no expression", "set Where")
	case q.Where == "":
		return nil, nil
	}
	filter = &pb.Filter{Expression: q.Where, Parameters: map[string]*pb.Value{}}
	for name, value := range q.Params {
		if filter.Parameters[name], err = encodeParameter(value); err != nil {
			return nil, err
		}
	}
	return filter, nil
}

// watchFilter is like filter, for a query that must have none of the fields of listings.
func (k KeySpace) watchFilter(q Query) (*pb.Filter, error) {
	if q.Reverse || q.Partial || q.MaxAge != 0 || q.After+q.Before+q.Delimiter+q.OrderBy != "" {
		return nil, malformed("the query has a field that is only for listings", "select the keys by Prefix and Where")
	}
	return k.filter(q)
}

func (k KeySpace) pageRequest(q Query) (_ *pb.PageRequest, err error) {
	request := &pb.PageRequest{
		Collection: k.collection, Snapshot: k.snapshot, Prefix: q.Prefix, Revision: q.Revision,
		Reverse: q.Reverse, After: q.After, Before: q.Before, Delimiter: q.Delimiter, Partial: q.Partial,
		OrderBy: q.OrderBy,
	}
	if q.KeysOnly {
		request.Shows = pb.Shows_SHOWS_KEYS
	}
	if q.MaxAge != 0 {
		if request.Stale, err = staleRead(q.MaxAge); err != nil {
			return nil, err
		}
	}
	request.Filter, err = k.filter(q)
	return request, err
}

func (k KeySpace) readPage(ctx context.Context, request *pb.PageRequest) (*pb.PageResponse, error) {
	response, err := pb.NewDocumentsClient(k.transport).Page(ctx, request)
	// A current and whole page is also a valid answer to a stale or partial read.
	if err == nil && !response.ConfirmsOptions && (request.Usage || request.Before+request.OrderBy != "") {
		return nil, unknownListingOption()
	}
	return response, err
}

func unknownListingOption() error {
	return notApplied(nil, codeUpgradeUnfinished, "the node does not know an option of this listing",
		"it is older than this client", "upgrade all nodes before their clients")
}

// readPages calls visit for each page, and then reports what a partial listing lacks.
func (k KeySpace) readPages(ctx context.Context, request *pb.PageRequest, visit func(*pb.PageResponse) error) error {
	missing, undecided := map[uint32]bool{}, 0
	for {
		response, err := k.readPage(ctx, request)
		if err == nil {
			err = visit(response)
		}
		if err != nil {
			return err
		}
		for _, partition := range response.MissingPartitions {
			missing[partition] = true
		}
		undecided += len(response.UndecidedKeys)
		if request.Page = response.NextPage; len(request.Page) == 0 {
			break
		}
	}
	if len(missing) == 0 {
		return nil
	}
	cause := fmt.Sprintf("%d partitions could not be read, nor %d locked keys of the others", len(missing), undecided)
	return notApplied(ErrPartial, codeNoQuorum, "the listing lacks some keys", cause, "'kvnode status' shows the lost nodes")
}

func pageEntries(response *pb.PageResponse) (entries []Entry) {
	for _, document := range response.Documents {
		entries = append(entries, documentEntry(document))
	}
	return entries
}

// List calls visit for each selected key in byte order, and stops with the first error that it returns.
// With a delimiter, a folder is an entry whose key ends with that, and whose version is 0.
// A collection is read at one revision. A listing of plain keys has each key that matches throughout,
// but shows one instant only in a [Snapshot].
func (k KeySpace) List(ctx context.Context, q Query, visit func(Entry) error) error {
	request, err := k.pageRequest(q)
	if err != nil {
		return err
	}
	return k.readPages(ctx, request, func(response *pb.PageResponse) error {
		entries := pageEntries(response)
		for _, folder := range response.Folders {
			entries = append(entries, Entry{Key: folder})
		}
		if len(response.Folders) > 0 {
			sort.Slice(entries, func(a, b int) bool { return entries[a].Key < entries[b].Key != q.Reverse })
		}
		for _, entry := range entries {
			if err := visit(entry); err != nil {
				return err
			}
		}
		return nil
	})
}

// Page returns one page of the selected keys. It is as consistent as [KeySpace.List].
func (k KeySpace) Page(ctx context.Context, q Query, paging Paging) (Page, error) {
	if paging.After != "" {
		q.After = paging.After
	}
	if paging.Delimiter != "" {
		q.Delimiter = paging.Delimiter
	}
	request, err := k.pageRequest(q)
	if err != nil {
		return Page{}, err
	}
	request.Limit, request.Page = paging.Limit, paging.Token
	response, err := k.readPage(ctx, request)
	if err != nil {
		return Page{}, err
	}
	return Page{
		Entries: pageEntries(response), Folders: response.Folders, Next: response.NextPage, Age: ageOf(response.Stale),
		MissingPartitions: response.MissingPartitions, UndecidedKeys: response.UndecidedKeys,
	}, nil
}

// Count returns the number of the selected keys and folders. It is as consistent as [KeySpace.List].
// With an error, the number is 0, unless that is [ErrPartial].
func (k KeySpace) Count(ctx context.Context, q Query) (count uint64, err error) {
	request, err := k.pageRequest(q)
	if err != nil {
		return 0, err
	}
	request.Shows = pb.Shows_SHOWS_COUNT
	err = k.readPages(ctx, request, func(response *pb.PageResponse) error {
		count += response.Count
		return nil
	})
	if err != nil && !errors.Is(err, ErrPartial) {
		return 0, err
	}
	return count, err
}

// Size is a number of keys, and their names, their values and 148 bytes for each, as a quota counts them.
type Size struct {
	Keys, Bytes uint64
}

// Usage is the size of some keys, and of their folders.
type Usage struct {
	// Total includes the keys that are in no folder.
	Total   Size
	Folders map[string]Size
}

const pageFoldersMax = 10_000

// Usage measures the selected keys and, if the query has a delimiter, each folder. It is as consistent as
// [KeySpace.List]. With an error, the result is empty, unless that is [ErrPartial].
func (k KeySpace) Usage(ctx context.Context, q Query) (Usage, error) {
	request, err := k.pageRequest(q)
	if err != nil {
		return Usage{}, err
	}
	request.Usage, request.Limit = true, pageFoldersMax
	usage := Usage{Folders: map[string]Size{}}
	err = k.readPages(ctx, request, func(response *pb.PageResponse) error {
		for _, part := range response.Usage {
			add := func(size Size) Size { return Size{size.Keys + part.Keys, size.Bytes + part.Bytes} }
			if usage.Total = add(usage.Total); part.Folder != "" {
				usage.Folders[part.Folder] = add(usage.Folders[part.Folder])
			}
		}
		return nil
	})
	if err != nil && !errors.Is(err, ErrPartial) {
		return Usage{}, err
	}
	return usage, err
}

package kvnode

import (
	"context"
	"time"

	pb "kvnode/v1"
)

// HistoryRule makes the ring keep the changes of some plain keys or collections, for [Client.WatchChanges].
type HistoryRule struct {
	// Prefix selects plain keys, or with Collections the collections whose names have it.
	Prefix      string
	Collections bool
	// Retention is how long a change is kept, and MaxBytes limits the changes at one node.
	// 0 leaves a limit as it is, and gives a new rule an hour and 256 MiB.
	Retention time.Duration
	MaxBytes  uint64
}

// KeepHistory adds a rule, or changes its limits. Every later change is kept once it has returned.
func (c *Client) KeepHistory(ctx context.Context, rule HistoryRule) error {
	wire := &pb.HistoryRule{Prefix: rule.Prefix, Collections: rule.Collections, MaxBytes: rule.MaxBytes}
	if rule.Retention < 0 {
		return malformed("the retention is "+rule.Retention.String(), "pass a positive time")
	} else if rule.Retention > 0 {
		wire.RetentionMilliseconds = roundUp(rule.Retention, time.Millisecond)
	}
	_, err := pb.NewDocumentsClient(c.transport).SetHistoryRule(ctx, &pb.SetHistoryRuleRequest{Rule: wire})
	return err
}

// ForgetHistory removes the rule with the same Prefix and Collections, and discards its changes.
func (c *Client) ForgetHistory(ctx context.Context, rule HistoryRule) error {
	request := &pb.RemoveHistoryRuleRequest{Prefix: rule.Prefix, Collections: rule.Collections}
	_, err := pb.NewDocumentsClient(c.transport).RemoveHistoryRule(ctx, request)
	return err
}

// History calls visit for each kept change of a plain key, newest first, and stops with the first error that it returns.
func (c *Client) History(ctx context.Context, key string, visit func(Change) error) error {
	request := &pb.PlainHistoryRequest{Key: key}
	for {
		page, err := pb.NewDocumentsClient(c.transport).PlainHistory(ctx, request)
		if err != nil {
			return err
		}
		for _, kept := range page.Changes {
			if err := visit(newChange(kept.Event)); err != nil {
				return err
			}
			request.Before = kept.Event.GetVersion()
		}
		if !page.IsMore {
			return nil
		}
	}
}

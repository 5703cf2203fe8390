package kvnode

import (
	"errors"
	"testing"
)

func TestAFailedReadIsClassifiedByItsCode(t *testing.T) {
	for code, want := range map[string]string{
		codeTimedOut:       codeNoResponse,
		codeConnectionLost: codeNoResponse,
		codeNodeLost:       codeNoResponse,
		codeNotKvnode:      codeNotKvnode,
	} {
		for _, fix := range []string{fixUnknown, "any words"} {
			got := (&Error{Code: code, Fix: fix, isUnknown: true}).ofRead()
			if got.Code != want || !errors.Is(got, ErrNotApplied) {
				t.Errorf("%s with the fix %q became %v, want %s", code, fix, got, want)
			}
		}
	}
}

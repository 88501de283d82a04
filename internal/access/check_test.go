package access

import (
	"context"
	"testing"
	"testing/synctest"

	"tercet.dev/tercet/internal/errs"
)

func TestRedact(t *testing.T) {
	noQuorum := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	for name, c := range map[string]struct {
		stored bool
		check  func(context.Context) error
		want   string
	}{
		"confirmed":   {true, func(context.Context) error { return nil }, "orders"},
		"revoked":     {true, func(context.Context) error { return errs.Of(errs.Unauthorized) }, Withheld},
		"unconfirmed": {true, noQuorum, Withheld},
		"from a file": {false, noQuorum, "orders"},
	} {
		synctest.Test(t, func(t *testing.T) {
			first, empty, last := "orders", "", "orders"
			Redact(Defer(t.Context(), c.stored, c.check), &first, &empty, &last)
			if first != c.want || empty != "" || last != c.want {
				t.Errorf("%s: %q, %q, %q", name, first, empty, last)
			}
		})
	}
}

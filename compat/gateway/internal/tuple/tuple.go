// Package tuple decodes the fixed-length arrays that a Valkey server returns, such as a script's result or a row of XPENDING.
package tuple

import (
	"errors"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/errs"
)

// Tuple is an array reply, or the error that was returned in its place.
type Tuple struct {
	elements []valkey.ValkeyMessage
	err      error
}

// Of wraps the results of a call to ToArray.
func Of(elements []valkey.ValkeyMessage, err error) Tuple { return Tuple{elements, err} }

// Scan stores each element of the array through the corresponding pointer in dst: a *string, *int64, *uint64, *[]string or
// *[]valkey.ValkeyMessage. A nil in dst skips an element. Numbers may be integers or decimal strings.
//
// An error passed to Of is returned unchanged. An array of another length or with other types gives an errs.Internal error that
// names request, the command or script that returned the array.
func (t Tuple) Scan(request string, dst ...any) error {
	if t.err != nil {
		return t.err
	}
	if len(t.elements) != len(dst) {
		return errs.New(errs.Internal, "malformed response to %s: %d elements instead of %d", request, len(t.elements), len(dst))
	}
	for i, to := range dst {
		var err error
		switch from := &t.elements[i]; to := to.(type) {
		case nil:
		case *string:
			*to, err = from.ToString()
		case *int64:
			*to, err = from.AsInt64()
		case *uint64:
			*to, err = from.AsUint64()
		case *[]string:
			*to, err = from.AsStrSlice()
		case *[]valkey.ValkeyMessage:
			*to, err = from.ToArray()
		default:
			err = errors.ErrUnsupported
		}
		if err != nil {
			return errs.New(errs.Internal, "malformed response to %s: element %d: %v", request, i, err)
		}
	}
	return nil
}

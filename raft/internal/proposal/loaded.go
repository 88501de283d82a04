package proposal

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// CheckLoaded fails if a result has a message or stream entry whose payload was not loaded. A consumer would take it
// for an empty one and acknowledge it. After the error it stays leased or pending, as if the reply had been lost.
func (l *Leader) CheckLoaded(r *proto.Result) error {
	if !r.HasContents() || proto.Loaded(r.Deliveries, r.Stream) {
		return nil
	}
	const text = "withheld a message whose payload was not loaded"
	l.env.Warn(text + "; please report this bug")
	return errs.New(errs.OutcomeUnknown, text)
}

// MarkLoaded marks the empty messages of a result that was loaded before it was encoded. The encoding does not tell an
// empty body from a missing one.
func MarkLoaded(r *proto.Result) {
	for i := range r.Deliveries {
		if d := &r.Deliveries[i]; d.Body == nil {
			d.Body = []byte{}
		}
	}
}

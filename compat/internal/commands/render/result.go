// Package render writes the engine's results and errors as RESP replies.
package render

import (
	"errors"
	"net"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// Func formats the reply to a command from its result. ans is set for reads.
type Func func(w *resp.Buffer, r *proto.Result, ans *proto.Answer)

// Outcome writes the reply for a command's result or error.
func Outcome(w *resp.Buffer, format Func, r *proto.Result, err error) {
	if err != nil {
		e := errs.From(err)
		if !IsCommandResult(e.Code) || errors.Is(err, net.ErrClosed) {
			w.Error(ErrorText(err))
			return
		}
		format(w, &proto.Result{Code: e.Code}, nil)
		return
	}
	if !IsCommandResult(r.Code) && r.Code != errs.ReplyTooLarge { // the command's own formatter handles ReplyTooLarge
		w.Error(CodeText(r.Code))
		return
	}
	format(w, r, nil)
}

// Failed writes the error reply if a command or query failed, and reports whether it did.
func Failed(w *resp.Buffer, r *proto.Result) bool {
	if r.Code != errs.OK {
		w.Error(CodeText(r.Code))
	}
	return r.Code != errs.OK
}

// Count writes r.Count as an integer reply, or the error if the command failed.
func Count(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
	if !Failed(w, r) {
		w.Int(r.Count)
	}
}

// OK writes +OK, or the error if the command failed.
func OK(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
	if !Failed(w, r) {
		w.OK()
	}
}

// CountOrZero is like Count, but writes 0 for a missing key or group.
func CountOrZero(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
	if r.Code == errs.TopicNotFound || r.Code == errs.GroupNotFound {
		w.Int(0)
		return
	}
	Count(w, r, a)
}

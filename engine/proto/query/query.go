// Package query gives each kind of read of the engine's state a typed request and a typed answer:
//
//	page, err := query.Read(ctx, node, query.Topics{After: "orders", Max: 100})
//
// Between nodes, and in the log entry of a transaction, all kinds travel as a proto.Query and a proto.Answer, whose
// fields they share. The methods of a request say which fields it uses, and the releases fix that. Code that forwards
// or merges queries of any kind works on the packed form. Callers and handlers do not.
//
// A Max limits the items of an answer. 0 means one, and the engine returns at most PageMax.
package query

import (
	"context"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// PageMax is the largest number of items in an answer.
const PageMax = 1000

// A Request is a query whose answer is an A. These methods are the caller's side.
type Request[A any] interface {
	Pack() proto.Query
	UnpackAnswer(proto.Answer) (A, error)
}

// Served is a Request of type R, with the methods of the handler's side. Unpack ignores its receiver.
type Served[R, A any] interface {
	Request[A]
	Unpack(proto.Query) (R, error)
	PackAnswer(A) proto.Answer
}

// A Source answers packed queries, as raft.Node does.
type Source interface {
	Query(context.Context, proto.Query) (proto.Answer, error)
}

// Read sends a request to a source. With an error, the answer is zero.
func Read[A any, R Request[A]](ctx context.Context, s Source, r R) (A, error) {
	return With(func(q proto.Query) (proto.Answer, error) { return s.Query(ctx, q) }, r)
}

// With is Read through a function, such as raft.Node.StaleQuery.
func With[A any, R Request[A]](send func(proto.Query) (proto.Answer, error), r R) (answer A, _ error) {
	a, err := send(r.Pack())
	if err != nil {
		return answer, err
	}
	return r.UnpackAnswer(a)
}

// Serve answers a packed query with the handler of its kind.
func Serve[A any, R Served[R, A]](q *proto.Query, handle func(R) (A, error)) (proto.Answer, error) {
	var zero R
	r, err := zero.Unpack(*q)
	if err != nil {
		return proto.Answer{}, err
	}
	answer, err := handle(r)
	if err != nil {
		return proto.Answer{}, err
	}
	return r.PackAnswer(answer), nil
}

// first returns the first item of a list, or nil.
func first[T any](items []T) *T {
	if len(items) == 0 {
		return nil
	}
	return &items[0]
}

// listOf is the inverse of first.
func listOf[T any](item *T) []T {
	if item == nil {
		return nil
	}
	return []T{*item}
}

func orZero[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

func malformedQuery() error { return errs.Of(errs.BadRequest).With(proto.ErrMalformed) }

func malformedAnswer() error { return errs.Of(errs.Internal).With(proto.ErrMalformed) }

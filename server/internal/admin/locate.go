package admin

import (
	"context"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/request"
)

// locate returns the topic of a message. To a token that may not read that topic, the message does not exist.
func locate(ctx context.Context, x *request.Context, id proto.MessageID) (string, *errs.Error) {
	for q := (query.Locate{ID: id}); ; {
		a, e := x.Query(ctx, q)
		switch {
		case e != nil:
			return "", e
		case a.Found && x.Principal.Allows(auth.Receive, a.Topic):
			return a.Topic, nil
		case a.Next == 0:
			return "", errs.New(errs.MessageNotFound, "no topic that the token may read has this message").
				WithHint("it has expired, was removed, or was cancelled while it was delayed")
		}
		q.From = a.Next
	}
}

// notInTopic explains that a topic lacks a message whose ID is genuine. Other errors pass. It does not search the other topics,
// because an application may poll for the state of a message that has expired.
func notInTopic(e *errs.Error, topic string) *errs.Error {
	if e.Code != errs.MessageNotFound {
		return e
	}
	return errs.New(errs.MessageNotFound, "topic %q does not have this message", topic).
		WithHint("it is in another topic, has expired or was removed; to search all topics, use its ID alone: `tercet message show ID`")
}

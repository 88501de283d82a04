package client

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
)

// Cancel removes a delayed message. It returns false if the message is already due, or gone. The token needs both
// publish and receive on the topic.
func (c *Client) Cancel(ctx context.Context, topic, id string) (bool, error) {
	return changeMessage(ctx, id, func() error { return c.api.CancelDelayed(ctx, c.topic(topic), id) })
}

// Reschedule makes a delayed message due at another time, and is otherwise like [Client.Cancel]. A time that has
// passed means now. The message's expiry does not move.
func (c *Client) Reschedule(ctx context.Context, topic, id string, at time.Time) (bool, error) {
	return changeMessage(ctx, id, func() error { return c.api.MoveDelayed(ctx, c.topic(topic), id, roundUp(max(time.Until(at), 0))) })
}

func changeMessage(ctx context.Context, id string, change func() error) (bool, error) {
	if err := checkID(id); err != nil {
		return false, err
	}
	err := change()
	if refusedWith(err, errs.Conflict, errs.MessageNotFound, errs.TopicNotFound) {
		return false, nil
	}
	return err == nil, convert(ctx, err)
}

// checkID rejects an ID that a proxy could resolve to the topic's own path.
func checkID(id string) error {
	if strings.Trim(id, ".") == "" || strings.Contains(id, "/") {
		return invalid("%q is not a message's ID", id)
	}
	return nil
}

func refusedWith(err error, codes ...errs.Code) bool {
	e, ok := errors.AsType[*api.Error](err)
	return ok && e.Outcome == errs.None && slices.ContainsFunc(codes, func(c errs.Code) bool { return e.Code == c.String() })
}

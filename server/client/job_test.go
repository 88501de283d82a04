package client_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/client"
)

func awaitStatus(t *testing.T, c *client.Client, id, state string) (s client.Status) {
	t.Helper()
	testenv.Until(t, "the message to be "+state, func() (err error) {
		if s, err = c.Status(t.Context(), "t", id, "g"); err == nil && s.State != state {
			err = fmt.Errorf("%+v", s)
		}
		return err
	})
	return s
}

func TestCancelInGroupEndsTheHandlersContext(t *testing.T) {
	_, c, _ := startNode(t)
	began, cause := make(chan struct{}), make(chan error, 1)
	id := publish(t, c, "t", "long")
	defer consume(t, c, "t", client.ConsumeOptions{Lease: 3 * time.Second}, func(ctx context.Context, _ *client.Delivery) error {
		close(began)
		<-ctx.Done()
		cause <- context.Cause(ctx)
		return ctx.Err()
	})()
	<-began
	if retried, err := c.Retry(t.Context(), "t", id, "g"); retried || err != nil {
		t.Errorf("the retry of a running message: %t, %v", retried, err)
	}
	for range 2 {
		if cancelled, err := c.CancelInGroup(t.Context(), "t", id, "g"); !cancelled || err != nil {
			t.Fatal(cancelled, err)
		}
	}
	if err := <-cause; !errors.Is(err, client.ErrCancelled) {
		t.Error(err)
	}
	awaitStatus(t, c, id, "cancelled")
	if _, err := c.CancelInGroup(t.Context(), "t", id, "mistyped"); err == nil {
		t.Error("a missing group gave no error")
	}
}

func TestRetryAndFind(t *testing.T) {
	_, c, _ := startNode(t)
	publish(t, c, "other", "x")
	id := publish(t, c, "t", "order 7")
	anHour := func(*client.Delivery, error) time.Duration { return time.Hour }
	defer consume(t, c, "t", client.ConsumeOptions{RetryDelay: anHour}, func(_ context.Context, d *client.Delivery) error {
		return []error{errors.New("the cause"), client.Final(errors.New("its effect")), nil}[d.Attempt-1]
	})()
	retryFrom := func(state string) {
		t.Helper()
		awaitStatus(t, c, id, state)
		if retried, err := c.Retry(t.Context(), "t", id, "g"); !retried || err != nil {
			t.Fatal(retried, err)
		}
	}
	retryFrom("waiting")
	awaitStatus(t, c, id, "parked")
	want := &client.Found{Topic: "t", Body: []byte("order 7"), ContentType: "application/octet-stream",
		Groups: map[string]client.Status{"g": {State: "parked", Deliveries: 2, FirstError: "the cause", LastError: "its effect"}}}
	if found, err := c.Find(t.Context(), id); err != nil || !reflect.DeepEqual(found, want) {
		t.Errorf("%+v, %v", found, err)
	}
	retryFrom("parked")
	awaitStatus(t, c, id, "acknowledged")
	if cancelled, err := c.CancelInGroup(t.Context(), "t", id, "g"); cancelled || err != nil {
		t.Errorf("the cancellation of an acknowledged message: %t, %v", cancelled, err)
	}
	if found, err := c.Find(t.Context(), "unknown"); found != nil || err != nil {
		t.Error(found, err)
	}
}

func TestSendReportsADuplicate(t *testing.T) {
	n, c, _ := startNode(t)
	keyed := func(key string) client.Message { return client.Message{IdempotencyKey: key} }
	if first, second := c.Send(t.Context(), "t", keyed("a")), c.Send(t.Context(), "t", keyed("a")); first.Duplicate || !second.Duplicate {
		t.Errorf("%+v, then %+v", first, second)
	}
	refused := client.Message{Delay: time.Hour, Retention: time.Minute}
	results, _ := c.PublishBatch(t.Context(), "t", []client.Message{refused, keyed("b"), keyed("a"), {}, keyed("b")})
	var got []bool
	for _, r := range results {
		got = append(got, r.Duplicate)
	}
	if fmt.Sprint(got) != "[false false true false true]" {
		t.Errorf("%+v", results)
	}

	var responded atomic.Bool
	losesOne := connect(t, client.Config{Servers: []string{proxy(t, n, func(r *http.Request) bool { return r.Method != http.MethodPost || responded.Swap(true) })}})
	if r := losesOne.Send(t.Context(), "t", client.Message{}); r.Err != nil || r.Duplicate {
		t.Errorf("the client's own retry: %+v", r)
	}
}

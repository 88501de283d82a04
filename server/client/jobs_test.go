package client_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/node"
)

func startNode(t *testing.T) (*node.Node, *client.Client, *api.Client) {
	t.Parallel()
	n, err := node.Start(t.Context(), node.Config{})
	if err != nil {
		t.Fatal(err)
	}
	admin, _ := api.New(api.Options{Servers: []string{n.URL()}})
	t.Cleanup(func() { admin.Close(); n.Close() })
	return n, connect(t, client.Config{Servers: []string{n.URL()}}), admin
}

func numbered(count int) (messages []client.Message) {
	for i := range count {
		messages = append(messages, client.Message{Body: []byte(strconv.Itoa(i)), Header: http.Header{"N": {strconv.Itoa(i)}}})
	}
	return messages
}

// publishAtOnce holds back the first response until a batch has arrived, and passes that batch's request to first.
func publishAtOnce(ctx context.Context, t *testing.T, n *node.Node, messages []client.Message, first func() bool) []client.Result {
	var seen atomic.Bool
	batched := make(chan struct{})
	c := connect(t, client.Config{Servers: []string{proxy(t, n, func(r *http.Request) bool {
		if strings.HasSuffix(r.URL.Path, "/batch") && !seen.Swap(true) {
			defer close(batched)
			return first()
		}
		<-batched
		return true
	})}})
	results := make([]client.Result, len(messages))
	var all sync.WaitGroup
	for i, m := range messages {
		all.Go(func() { results[i].ID, results[i].Err = c.Publish(ctx, "t", m) })
	}
	all.Wait()
	return results
}

func TestSharedBatchSurvivesALostResponseAndARefusedMessage(t *testing.T) {
	n, _, admin := startNode(t)
	messages := numbered(300)
	messages[150].Retention = time.Second
	for i, r := range publishAtOnce(t.Context(), t, n, messages, func() bool { return false }) {
		if i == 150 && errors.Is(r.Err, client.ErrInvalid) {
			continue
		}
		if timeline, err := admin.Timeline(t.Context(), "t", r.ID, false); err != nil || timeline.Headers["n"] != strconv.Itoa(i) {
			t.Fatalf("message %d: %+v has %v, %v", i, r, timeline.Headers, err)
		}
	}
	if topic, _ := admin.Topic(t.Context(), "t"); topic.Stored != 299 {
		t.Errorf("%d messages are stored", topic.Stored)
	}
}

func TestSharedBatchFillsATopic(t *testing.T) {
	n, _, admin := startNode(t)
	if _, err := admin.CreateTopic(t.Context(), "t", api.Settings{"depthMax": 7}); err != nil {
		t.Fatal(err)
	}
	stored := 0
	for _, r := range publishAtOnce(t.Context(), t, n, numbered(50), func() bool { return true }) {
		if !errors.Is(r.Err, client.ErrUnavailable) {
			stored++
		}
	}
	if stored != 7 {
		t.Errorf("%d messages were not refused", stored)
	}
}

func TestCancelledPublishNeverDeniesAStoredMessage(t *testing.T) {
	n, _, admin := startNode(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	results := publishAtOnce(ctx, t, n, numbered(150), func() bool { cancel(); return false })
	page, err := admin.Browse(t.Context(), "t", 0, 1000)
	if err != nil || len(page.Messages) == 0 {
		t.Fatal(page, err)
	}
	for _, m := range page.Messages {
		if i, _ := strconv.Atoi(string(m.Body)); results[i].Err != nil && !errors.Is(results[i].Err, client.ErrOutcomeUnknown) {
			t.Errorf("message %d is stored, but: %v", i, results[i].Err)
		}
	}
}

func TestLongBatchKeepsItsOrder(t *testing.T) {
	_, c, admin := startNode(t)
	admin.CreateTopic(t.Context(), "t", api.Settings{"depthMax": 250})
	results, err := c.PublishBatch(t.Context(), "t", numbered(310))
	page, _ := admin.Browse(t.Context(), "t", 0, 1000)
	if err == nil || errors.Is(err, client.ErrUnavailable) || !errors.Is(results[309].Err, client.ErrUnavailable) || len(page.Messages) != 250 {
		t.Fatalf("%d are stored: %v; the last: %+v", len(page.Messages), err, results[309])
	}
	for i, m := range page.Messages {
		if m.MessageID != results[i].ID || string(m.Body) != strconv.Itoa(i) {
			t.Fatalf("message %d is %s", i, m.Body)
		}
	}
}

func TestReminder(t *testing.T) {
	_, c, _ := startNode(t)
	ctx := t.Context()
	later, _ := c.Publish(ctx, "t", client.Message{DeliverAt: time.Now().Add(time.Hour)})
	past, _ := c.Publish(ctx, "t", client.Message{DeliverAt: time.Now().Add(-time.Minute)})
	var got []string
	note := func(ok bool, err error) {
		s, statusErr := c.Status(ctx, "t", later, "g")
		if err := errors.Join(err, statusErr); err != nil {
			t.Fatal(err)
		}
		got = append(got, strconv.FormatBool(ok), s.State)
	}
	note(c.Cancel(ctx, "t", past))
	note(c.Reschedule(ctx, "t", later, time.Now().Add(2*time.Hour)))
	note(c.Cancel(ctx, "t", later))
	note(c.Reschedule(ctx, "t", later, time.Now()))
	if strings.Join(got, " ") != "false delayed true delayed true unknown false unknown" {
		t.Error(got)
	}
}

func TestStuckConsumerEnds(t *testing.T) {
	_, c, _ := startNode(t)
	id := publish(t, c, "t", "x")
	var log bytes.Buffer
	err := c.Consume(t.Context(), "t", "g", func(context.Context, *client.Delivery) error { <-t.Context().Done(); return nil },
		client.ConsumeOptions{Timeout: time.Millisecond, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if s, _ := c.Status(t.Context(), "t", id, "g"); err == nil || !strings.Contains(s.LastError, "time limit") || s.Deliveries != 1 {
		t.Errorf("%v; %+v", err, s)
	}
}

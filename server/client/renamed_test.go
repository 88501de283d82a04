package client_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/wire"
)

func TestRenamedConsumersNameWorksForEveryCall(t *testing.T) {
	_, c, admin := startNode(t)
	ctx := t.Context()
	_, err := admin.CreateGroup(ctx, "orders", "old", wire.Start{}, nil)
	err = errors.Join(err, admin.Declare(ctx, []wire.Declaration{
		{Source: "shop", Topic: "orders", Groups: map[string]wire.DeclaredSettings{"old": {}}, Aliases: map[string]string{"new": "old"}},
	}))
	id := publish(t, c, "orders", "x")
	err = errors.Join(err, testenv.Poll(time.Minute, func() error {
		if s, err := c.Status(ctx, "orders", id, "new"); err != nil || s.State != "ready" {
			return errors.Join(err, errors.New("the message is "+s.State))
		}
		return nil
	}))
	if err != nil {
		t.Fatal(err)
	}
	if ok, err := c.Retry(ctx, "orders", id, "new"); !ok || err != nil {
		t.Errorf("retry: %t, %v", ok, err)
	}
	if ok, err := c.CancelInGroup(ctx, "orders", id, "new"); !ok || err != nil {
		t.Errorf("cancel: %t, %v", ok, err)
	}
	if found, err := c.Find(ctx, id); err != nil || found.Groups["new"].State != "cancelled" || found.Groups["old"].State != "cancelled" {
		t.Errorf("find: %+v, %v", found, err)
	}
}

func TestAClientsNewGroupsAreCreatedTogether(t *testing.T) {
	n, _, admin := startNode(t)
	polled := make(chan struct{}, 1)
	target, _ := url.Parse(n.URL())
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/consumer/late") { // its own receives never arrive
			syncutil.Signal(polled)
			w.WriteHeader(http.StatusNoContent)
			return
		}
		httputil.NewSingleHostReverseProxy(target).ServeHTTP(w, r)
	}))
	defer front.Close()
	c := connect(t, client.Config{Servers: []string{front.URL}})
	handled := make(chan struct{})
	handle := func(context.Context, *client.Delivery) error {
		close(handled)
		return nil
	}
	publish(t, c, "orders", "x")
	defer consumeGroup(t, c, "late", handle)()
	<-polled
	defer consumeGroup(t, c, "first", handle)()
	<-handled
	if _, err := admin.Group(t.Context(), "orders", "late"); err != nil {
		t.Error(err)
	}
}

func consumeGroup(t *testing.T, c *client.Client, group string, handler client.Handler) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var consumer sync.WaitGroup
	consumer.Go(func() {
		if err := c.Consume(ctx, "orders", group, handler, client.ConsumeOptions{}); err != nil {
			t.Error(err)
		}
	})
	return func() {
		cancel()
		consumer.Wait()
	}
}

package drain

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/server/wire"
)

// A consumer is the application of one Turn.
type consumer struct {
	Turn
	api launch.Client
	// group is the URL of the consumer group.
	group string
	// handled gets the result of each message.
	handled func(error)

	endpoint     http.Server
	subscription string
	running      sync.WaitGroup
}

func newConsumer(t Turn, handled func(error)) *consumer {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: t.AtOnce, DisableCompression: true}}
	return &consumer{Turn: t, api: launch.Client{HTTP: client}, group: t.Server + "/api/v3/topic/" + t.Topic + "/consumer/" + t.Group, handled: handled}
}

func (c *consumer) acknowledge(ctx context.Context, receipt string) error {
	_, err := c.api.Do(ctx, http.MethodDelete, c.group+"/lease/"+receipt, nil)
	return err
}

// subscribe starts an endpoint that acknowledges each message before it responds.
func (c *consumer) subscribe(ctx context.Context) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	c.endpoint.ReadHeaderTimeout = time.Minute
	c.endpoint.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, err := io.ReadAll(r.Body)
		if err == nil {
			err = c.acknowledge(ctx, r.Header.Get("Ce-Vqsreceipthandle"))
		}
		c.handled(err)
		_, _ = io.WriteString(w, `{"status":"success"}`)
	})
	c.running.Go(func() { _ = c.endpoint.Serve(listener) }) // until close
	asked := wire.Subscription{Topic: c.Topic, ConsumerGroup: c.Group, URL: "http://" + listener.Addr().String(), MaxConcurrency: new(int64(c.AtOnce))}
	body, err := c.api.Do(context.WithoutCancel(ctx), http.MethodPost, c.Server+"/v1/subscriptions", asked)
	if err != nil {
		return err
	}
	var made wire.Subscription
	err = json.Unmarshal(body, &made)
	c.subscription = made.ID
	return err
}

// poll starts the pollers, which run until ctx ends.
func (c *consumer) poll(ctx context.Context) {
	for range c.AtOnce {
		c.running.Go(func() {
			for ctx.Err() == nil {
				receipt, err := c.receive(ctx)
				if receipt != "" {
					c.handled(c.acknowledge(ctx, receipt))
				} else if err != nil {
					c.handled(err)
				}
			}
		})
	}
}

// receive returns the receipt of one message, or "" if there is none.
func (c *consumer) receive(ctx context.Context) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.group, nil)
	if err != nil {
		return "", err
	}
	req.Header = http.Header{"Accept": {wire.MediaBatch}, wire.HeaderMaxMessages: {"1"}, wire.HeaderWait: {"2"}}
	res, err := c.api.HTTP.Do(req)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode == http.StatusNoContent {
		return "", err
	}
	if res.StatusCode == http.StatusOK {
		head, _, _, _ := wire.NextFrame(body)
		if _, rest, ok := bytes.Cut(head, []byte(wire.HeaderReceipt+": ")); ok {
			receipt, _, _ := bytes.Cut(rest, []byte("\n"))
			return string(receipt), nil
		}
	}
	return "", fmt.Errorf("a receive returned no receipt: %s: %.200q", res.Status, body)
}

// close deletes the subscription, and waits for the endpoint or the pollers.
func (c *consumer) close() (err error) {
	if c.subscription != "" {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		_, err = c.api.Do(ctx, http.MethodDelete, c.Server+"/v1/subscriptions/"+c.subscription, nil)
	}
	_ = c.endpoint.Close() // the turn is over, so aborted pushes do not matter
	c.running.Wait()
	c.api.HTTP.CloseIdleConnections()
	return err
}

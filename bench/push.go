package bench

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/server/wire"
)

// PushDriver publishes over HTTP and receives pushes on a server in this process. Like the SDK, that server acknowledges each message by
// its receipt before it responds. The nodes must be allowed to push to loopback addresses.
type PushDriver struct {
	HTTPDriver
	// Concurrency is the maxConcurrency setting of the push subscriptions, or nil for no limit.
	Concurrency *int64

	listener net.Listener
	server   http.Server
	served   sync.WaitGroup
	arrived  []chan pushed // one channel of pushed messages for each topic and consumer group
	ids      []string      // IDs of the subscriptions
}

// pushed is a message that a node has pushed, and whose HTTP request has not been answered yet.
type pushed struct {
	body, receipt []byte
	// settled is closed when the consumer has finished with the pushed message.
	settled chan struct{}
}

// headerPushReceipt carries the receipt of a push.
const headerPushReceipt = "Ce-Vqsreceipthandle"

// Prepare builds the requests, starts the server and creates the subscriptions. Call Close afterwards, even if it fails.
func (d *PushDriver) Prepare() error {
	if err := d.HTTPDriver.Prepare(); err != nil {
		return err
	}
	var err error
	if d.listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		return err
	}
	w := d.Workload
	d.arrived = make([]chan pushed, w.topics()*w.groups())
	mux := http.NewServeMux()
	for i := range d.arrived {
		d.arrived[i] = make(chan pushed)
		mux.HandleFunc(fmt.Sprintf("POST /%d", i), func(rw http.ResponseWriter, r *http.Request) { take(rw, r, d.arrived[i]) })
	}
	d.server = http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	d.served.Go(func() { _ = d.server.Serve(d.listener) }) // Serve returns when Close is called
	for i := range d.arrived {
		topic, group := w.Consumes(i)
		body, err := d.admin(http.MethodPost, "/v1/subscriptions", wire.Subscription{
			Topic: topic, ConsumerGroup: group, URL: fmt.Sprintf("http://%s/%d", d.listener.Addr(), i), MaxConcurrency: d.Concurrency,
		})
		var made wire.Subscription
		if err := cmp.Or(err, json.Unmarshal(body, &made)); err != nil {
			return err
		}
		d.ids = append(d.ids, made.ID)
	}
	return nil
}

// take handles a push request: it passes the message to a consumer, and responds once the consumer has acknowledged it.
func take(w http.ResponseWriter, r *http.Request, to chan<- pushed) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limits.MessageBytesMax))
	receipt := r.Header.Get(headerPushReceipt)
	if err != nil || receipt == "" {
		http.Error(w, "expected an inline push with a receipt", http.StatusBadRequest)
		return
	}
	p := pushed{body, []byte(receipt), make(chan struct{})}
	select {
	case to <- p:
	case <-r.Context().Done():
		return
	}
	select {
	case <-p.settled:
	case <-r.Context().Done():
	}
}

// admin sends an administrative request to the first server, and returns the response's body.
func (d *PushDriver) admin(method, path string, document any) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client := launch.Client{HTTP: launch.Patient.HTTP, Token: d.Token}
	return client.Do(ctx, method, "http://"+d.Addrs[0]+path, document)
}

// Close deletes the subscriptions and stops the server.
func (d *PushDriver) Close() error {
	var failed error
	for _, id := range d.ids {
		if _, err := d.admin(http.MethodDelete, "/v1/subscriptions/"+id, nil); err != nil {
			failed = err
		}
	}
	_ = d.server.Close() // the messages of aborted pushes are redelivered when their leases end
	d.served.Wait()
	return failed
}

// Consumer implements Driver.
func (d *PushDriver) Consumer(i int, found func(body []byte)) (Consumer, error) {
	topic, group := d.Workload.Consumes(i)
	return &pushConsumer{
		d: d, at: i, arrived: d.arrived[i%len(d.arrived)], tell: found, max: d.Workload.ReceiveMax,
		lease: "DELETE /api/v3/topic/" + topic + "/consumer/" + group + "/lease/",
	}, nil
}

type pushConsumer struct {
	d        *PushDriver
	at       int
	arrived  chan pushed
	tell     func(body []byte)
	max      int
	leased   []pushed
	lease    string
	handlers []*handler
}

// Receive implements Consumer.
func (c *pushConsumer) Receive(ctx context.Context) (int, error) {
	c.leased = c.leased[:0]
	select {
	case p := <-c.arrived:
		c.leased = append(c.leased, p)
	case <-time.After(receiveWait):
		return 0, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	for more := true; more && len(c.leased) < c.max; {
		select {
		case p := <-c.arrived:
			c.leased = append(c.leased, p)
		default:
			more = false
		}
	}
	for _, p := range c.leased {
		if c.tell != nil {
			c.tell(p.body)
		}
	}
	return len(c.leased), nil
}

// Settle implements Consumer.
func (c *pushConsumer) Settle(ctx context.Context) (int, error) { return c.Overlap()(ctx) }

// Overlap implements Overlapper.
func (c *pushConsumer) Overlap() func(ctx context.Context) (int, error) {
	leased := c.leased
	c.leased = nil
	return func(ctx context.Context) (int, error) {
		defer func() {
			for _, p := range leased {
				close(p.settled)
			}
		}()
		for len(c.handlers) < len(leased) {
			c.handlers = append(c.handlers, &handler{conn: newConn(c.d.Addrs, c.at, c.d.Timeout)})
		}
		var group sync.WaitGroup
		for i, p := range leased {
			h := c.handlers[i]
			h.request = fmt.Appendf(h.request[:0], "%s%s HTTP/1.1\r\nHost: localhost\r\n%s\r\n", c.lease, p.receipt, c.d.authorization())
			group.Go(func() { h.err = h.settle(ctx) })
		}
		group.Wait()
		done := 0
		var failed error
		for _, h := range c.handlers[:len(leased)] {
			if h.err == nil {
				done++
			} else {
				failed = h.err
			}
		}
		return done, failed
	}
}

// Close implements Consumer.
func (c *pushConsumer) Close() error {
	var err error
	for _, h := range c.handlers {
		err = errors.Join(err, h.conn.Close())
	}
	return err
}

// handler acknowledges one pushed message with its own request, as an application would.
type handler struct {
	conn    *conn
	request []byte
	err     error
}

func (h *handler) settle(ctx context.Context) error {
	a, err := h.conn.do(ctx, h.request, nil)
	if err == nil && a.status != http.StatusNoContent {
		err = a.failure()
	}
	return err
}

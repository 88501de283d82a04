package worker

import (
	"context"
	"fmt"
	"net"
	"net/http/httptrace"
	"os"
	"regexp"
	"sync"
	"time"

	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/syncutil"
)

const (
	// pollGrace is the age below which a poll may be about to return messages, which a proxy would drop once it is closed.
	pollGrace = 250 * time.Millisecond
	// pollEndTimeout bounds the wait for the response to a poll that has been stopped.
	pollEndTimeout = 2 * time.Second
)

var processName = sync.OnceValue(func() string {
	host, _ := os.Hostname() // the name is only for display
	return fmt.Sprintf("%.80s/%d", regexp.MustCompile(`[^\w.-]`).ReplaceAllString(host, "-"), os.Getpid())
})

// poll receives up to n messages. When stop ends, it still returns those that are on their way: cancelling the request
// would leave them leased. It half-closes the connection instead, and the node then takes back what it has not sent.
func (w *Worker) poll(stop context.Context, n int) ([]*client.Delivery, error) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(stop))
	defer cancel()
	var mu sync.Mutex
	var waiting net.Conn // nil once the response has begun, because the connection then serves other requests
	setWaiting := func(c net.Conn) {
		mu.Lock()
		defer mu.Unlock()
		waiting = c
	}
	began := time.Now()
	defer context.AfterFunc(stop, func() {
		defer cancel()
		if !syncutil.Sleep(ctx, pollGrace-time.Since(began)) {
			return
		}
		mu.Lock()
		if c, ok := waiting.(interface{ CloseWrite() error }); ok {
			_ = c.CloseWrite() // if that fails, so does the request
		}
		mu.Unlock()
		syncutil.Sleep(ctx, pollEndTimeout)
	})()
	response, err := w.Client.Receive(ctx, w.Topic, w.Group, client.ReceiveOptions{
		Max: n, Visibility: w.Lease, Wait: pollWait, Latest: w.Latest, Worker: processName(),
		Trace: &httptrace.ClientTrace{
			GetConn: func(string) {
				if stop.Err() != nil {
					cancel() // no further attempt
				}
			},
			GotConn:              func(info httptrace.GotConnInfo) { setWaiting(info.Conn) },
			GotFirstResponseByte: func() { setWaiting(nil) },
		},
	})
	if err != nil {
		return nil, err
	}
	return response.All()
}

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

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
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

// poll receives up to n messages. If the client leaves the poll's node, it polls again at once. The old poll is
// stopped, and gives back what it still brings, because its slots now belong to the new one.
func (r *run) poll(stop context.Context, n int, ahead bool) batch {
	for {
		ended, leave := context.WithCancel(stop)
		results, left := make(chan batch), make(chan struct{})
		r.running.Go(func() {
			defer leave()
			b := r.pollUntil(ended, n, ahead, sync.OnceFunc(func() { close(left) }))
			select {
			case results <- b:
			case <-ended.Done():
				if ahead && len(b.messages) > 0 {
					r.leased.Add(int64(len(b.messages)))
					r.returnAll(stop, b.messages)
					return
				}
				var returning sync.WaitGroup
				for _, m := range b.messages {
					returning.Go(func() { r.giveBack(context.WithoutCancel(stop), m) })
				}
				returning.Wait()
			}
		})
		select {
		case b := <-results:
			return b
		case <-stop.Done():
			return batch{asked: n}
		case <-left:
			leave()
		}
	}
}

// pollUntil makes one receive. When stop ends, it still returns the messages that are on their way: cancelling the request
// would leave them leased. It half-closes the connection instead, and the node then takes back what it has not sent.
func (w *Worker) pollUntil(stop context.Context, n int, ahead bool, left func()) batch {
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
	wait := pollWait
	if ahead {
		wait = 0
	}
	response, err := w.Client.Receive(ctx, w.Topic, w.Group, api.ReceiveOptions{
		Max: n, Visibility: w.Lease, Wait: wait, Ahead: ahead, Latest: w.Latest, Earliest: w.Earliest, Left: left,
		Worker: processName(), WorkerGroups: w.Groups.beside(w), ConfirmsSuspects: true,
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
	b := batch{asked: n, askedAt: began, err: err}
	if err == nil {
		b.messages, b.err = response.All()
		b.moreAhead = response.MoreAhead && b.err == nil
	}
	return b
}

package workers

import (
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"sync/atomic"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// No response but a rejection ends a worker or reaches its handler, and the worker logs the outage.
func badResponses(r *rig) {
	script := make(chan func(*request), 10)
	for _, status := range []int{404, 400, 429, 502, 503, 200} {
		script <- func(q *request) { q.page(status) }
	}
	script <- func(q *request) {
		q.w.Header().Set("Content-Type", wire.MediaBatch)
		q.w.Header().Set("Content-Length", "100")
		io.WriteString(q.w, "\x63\x10cut off")
	}
	paused := make(chan struct{})
	script <- func(q *request) {
		defer close(paused)
		q.Header.Del(wire.HeaderWait)
		q.forward()
	}
	close(script)
	r.intercept(func(q *request) {
		if q.op == opReceive {
			if respond, ok := <-script; ok {
				respond(q)
				return
			}
		}
		q.forward()
	})
	r.urls = append([]string{"http://" + harness.FreeAddr(r)}, r.urls...)
	r.setGroup(api.Settings{"paused": true})
	worker, id := r.startWorker(settings{}), r.publish(0)
	await(r, "a receive after the bad responses", paused)
	if log := worker.Log(); !outageLine.MatchString(log) {
		r.Errorf("the worker has not logged the outage: %q", log)
	}
	r.setGroup(api.Settings{"paused": false})
	r.complete(id, 1)
	r.stop(worker)
}

var outageLine = regexp.MustCompile(`(?i)\b(404|400|429|502|503)\b|refused`)

// breakFirstNode gives every request to broken if it goes to the node that was contacted first.
func (r *rig) breakFirstNode(broken func(*request)) {
	var first atomic.Int32
	r.intercept(func(q *request) {
		first.CompareAndSwap(0, int32(q.node))
		if first.Load() == int32(q.node) {
			broken(q)
		} else {
			q.forward()
		}
	})
}

// A worker leaves a URL whose proxy has lost its node.
func brokenNode(r *rig) {
	r.breakFirstNode(func(q *request) { q.page(http.StatusNotFound) })
	r.startWorker(settings{})
	r.complete(r.publish(0), 1)
}

// Workers and senders leave a node that never responds, as when its machine has lost power.
func silentNode(r *rig) {
	r.breakFirstNode(func(q *request) { <-q.Context().Done() })
	r.startWorker(settings{})
	r.must(r.startSender()(0))
	r.next().succeed()
	r.awaitEmpty()
}

// A send whose response is lost is repeated at another node and stored once. An equal message is no repeat.
func retriedSend(r *rig) {
	r.breakFirstNode(func(q *request) {
		q.w = httptest.NewRecorder()
		q.forward()
		q.disconnect()
	})
	send := r.startSender()
	r.must(send(0))
	r.must(send(0))
	if page, err := r.admin.Browse(r.Context(), r.topic, 0, 10); err != nil || len(page.Messages) != 2 {
		r.Errorf("two sends stored %d messages: %v", len(page.Messages), err)
	}
}

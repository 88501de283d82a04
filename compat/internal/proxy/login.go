package proxy

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/resp"
)

// loginAgain sends a fresh login ahead of the next command when it is due.
func (u *session) loginAgain() {
	u.login.renew(u.c.p, func(raw []byte) { u.enqueue(nil, raw, &pendingReply{}) })
}

// stayLoggedIn renews the login whenever it is due, until the session ends. A subscriber sends no commands that would trigger the renewal.
func (u *session) stayLoggedIn() {
	for {
		// Wake at least once a minute, because a rejected login moves the next renewal forward.
		select {
		case <-u.ended:
			return
		case <-time.After(min(u.login.left(), time.Minute)):
			u.loginAgain()
			u.send()
		}
	}
}

// login tracks when an upstream connection must authenticate again. Senders block while one of them renews it.
type login struct {
	expires bool // the login must be renewed periodically
	mu      sync.Mutex
	due     atomic.Int64 // time of the next renewal, in Unix nanoseconds
}

// LoginRetry is the delay before a failed login is retried.
const LoginRetry = 10 * time.Second

// begin schedules the first renewal. Call it when the connection has just logged in, before it is used.
func (l *login) begin(ctx context.Context, p *Pool) {
	if _, again, err := p.Upstream.Login(ctx); err == nil && again > 0 {
		l.expires = true
		l.dueIn(again)
	}
}

func (l *login) dueIn(d time.Duration) { l.due.Store(time.Now().Add(d).UnixNano()) }

// left returns the time until the next renewal.
func (l *login) left() time.Duration { return time.Until(time.Unix(0, l.due.Load())) }

// answered handles the reply to a renewal. After a rejection the connection keeps its old login and retries later.
func (l *login) answered(p *Pool, reply []byte) {
	if l.expires && reply[0] == '-' {
		l.dueIn(LoginRetry)
		p.Log.Warn("the upstream rejected reauthentication", "upstream", p.Upstream.String(), "error", string(bytes.TrimSpace(reply[1:])))
	}
}

// renew sends a fresh login if it is due.
func (l *login) renew(p *Pool, send func(raw []byte)) {
	if !l.expires {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.left() > 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), DialTimeout)
	defer cancel()
	words, again, err := p.Upstream.Login(ctx)
	if err != nil || words == nil {
		p.Log.Warn("cannot reauthenticate with the upstream", "upstream", p.Upstream.String(), "error", err)
		l.dueIn(LoginRetry)
		return
	}
	l.dueIn(again)
	var raw resp.Buffer
	raw.Array(len(words))
	for _, w := range words {
		raw.String(w)
	}
	send(raw.B)
}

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
func (c *Client) loginAgain(u *session) {
	u.login.renew(c.p, func(raw []byte) { u.enqueue(nil, raw, &wait{}) })
}

// stayLoggedIn logs in anew whenever that is due, until the session ends: a client that only listens sends nothing that a login
// could go ahead of.
func (u *session) stayLoggedIn() {
	for {
		timer := time.NewTimer(min(u.login.left(), time.Minute)) // it is due sooner when the last one was refused
		select {
		case <-u.ended:
			timer.Stop()
			return
		case <-timer.C:
			u.c.loginAgain(u)
			u.send()
		}
	}
}

// login says when a connection to the upstream has to log in anew. Who sends meanwhile waits for whoever does it.
type login struct {
	expires bool // set by begin
	mu      sync.Mutex
	due     atomic.Int64 // in Unix nanoseconds
}

// LoginRetry is how long a failed login is left alone.
const LoginRetry = 10 * time.Second

// begin is called when the connection has just logged in, before it is used.
func (l *login) begin(ctx context.Context, p *Pool) {
	if _, again, err := p.Upstream.Login(ctx); err == nil && again > 0 {
		l.expires = true
		l.dueIn(again)
	}
}

func (l *login) dueIn(d time.Duration) { l.due.Store(time.Now().Add(d).UnixNano()) }

// left is how long the present login is good for.
func (l *login) left() time.Duration { return time.Until(time.Unix(0, l.due.Load())) }

// answered takes the reply to a login that was sent anew. The connection goes on under the last one when it is refused, and tries again.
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

package proxy

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"strings"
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

// switchProtocol precedes a command with HELLO if needed. A server refuses AUTH from a RESP2 subscriber, so a session whose login
// expires subscribes in RESP3, and returns to RESP2 for the client's next ordinary command. The caller holds u.mu.
func (u *session) switchProtocol(next *pendingReply) {
	pubsub := next.sent != nil && next.sent.sub != ""
	if own := next.s == nil && next.sent == nil; own || u.v3 || !u.login.expires || pubsub == u.upgraded {
		return
	}
	u.upgraded, u.waiting = pubsub, append(u.waiting, pendingReply{})
	appendCommand(&u.out, [][]byte{[]byte("HELLO"), []byte(strconv.Itoa(respVersion(pubsub)))})
}

// pushToRESP2 converts a pub/sub message or confirmation of the given kind, in place if it can.
func pushToRESP2(push []byte, kind string) []byte {
	push[0] = '*'
	if strings.HasSuffix(kind, "unsubscribe") {
		channel := bytes.Index(push, []byte(kind)) + len(kind) + len("\r\n")
		if push[channel] == '_' {
			return slices.Concat(push[:channel], []byte("$-1"), push[channel+1:])
		}
	}
	return push
}

// pongToRESP2 converts the reply to a subscriber's PING.
func pongToRESP2(reply []byte) []byte {
	if reply[0] == '+' {
		reply = []byte("$0\r\n\r\n")
	}
	return append([]byte("*2\r\n$4\r\npong\r\n"), reply...)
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

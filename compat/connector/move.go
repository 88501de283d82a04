package connector

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"net"
	"slices"
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/link"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/syncutil"
)

// upstream is a session's link to a node.
type upstream struct {
	*wire
	*choice
	// breaks is the node's count when the link was opened.
	breaks uint64
	// heard is when the node last sent something, and rechecked when an error reply last caused a probe.
	opened, heard, rechecked time.Time
	// serving is the result of that probe.
	serving bool
	// The session's lock guards these. leaving is set once the link only awaits its replies, and shut once the node
	// has been told that no more commands follow.
	leaving, shut bool
}

const (
	// failuresMax bounds the links in a row that fail without a reply, because a command may be what ends them.
	failuresMax = 4
	redialDelay = 20 * time.Millisecond
	// rebuildTimeout bounds each step of a new link. It only guards against a lost route: the probes watch the node.
	rebuildTimeout = 15 * time.Second
)

var (
	errWatching = replyError(errorReply("ERR the connection's node has failed, and WATCH cannot move before tercet cluster finalize"))
	errRemote   = replyError(errorReply("DENIED The connector accepts clients from other machines only if they need a password. " +
		"Give the default user a password, or start the connector with --insecure."))
)

// run replaces the session's link until the session ends. It returns an error if the connector gives up.
func (s *session) run() error {
	for failures, unanswered := 0, false; ; {
		l, err := s.connect(unanswered)
		if l == nil {
			return err
		}
		stop := context.AfterFunc(l.choice.current, func() { s.wake(l) })
		position := s.out.position
		err = s.relay(l)
		stop()
		var ended bool
		unanswered, ended = s.unlink(l, err)
		if ended {
			return nil
		}
		if _, refused := errors.AsType[replyError](err); refused || errors.Is(err, errMemory) {
			return err
		}
		if s.out.position > position || s.idle() {
			failures = 0
		}
		if errors.Is(err, errMove) || l.usable.Err() != nil {
			continue
		}
		// A node that closes one connection and serves on means it, as after CLIENT KILL.
		if s.c.cluster.recheck(s.ctx, l.node, l.breaks) && errors.Is(err, io.EOF) {
			return nil
		}
		failures++
		if failures > failuresMax {
			return err
		}
	}
}

// unlink closes a link after the error of relay. It reports whether the link leaves commands unanswered, and whether
// the session ends with it.
func (s *session) unlink(l *upstream, err error) (unanswered, ended bool) {
	s.mu.Lock()
	unanswered = s.sent > 0
	s.link, s.sent = nil, 0
	s.overflowed = s.overflowed || errors.Is(err, errMemory)
	ended = s.pinned || s.ctx.Err() != nil || errors.Is(err, errDone) || s.finished && len(s.queue) == 0
	s.mu.Unlock()
	if unanswered {
		l.reset()
	}
	l.close()
	return unanswered, ended
}

func (s *session) idle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.queue) == 0
}

// connect gives the session a link. It returns nil if the session has ended, with an error if the connector gives up.
//
// A client that has left while a failure delayed its commands may have gone on over another connection, so they must not
// run any more. If the last link has left some unanswered, the session still opens the next, which fences them.
func (s *session) connect(unanswered bool) (*upstream, error) {
	for waiting, delayed := time.Now(), unanswered; ; delayed = true {
		l, err := s.open()
		abandoned := delayed && s.clientLeft()
		if abandoned && err == nil {
			l.close()
			return nil, nil
		}
		s.mu.Lock()
		idle, ended := len(s.queue) == 0, s.finished && len(s.queue) == 0 || s.ctx.Err() != nil
		if err == nil {
			s.link = l
			s.linked.Broadcast()
		}
		s.mu.Unlock()
		_, refused := errors.AsType[replyError](err)
		switch {
		case err == nil:
			if s.ctx.Err() != nil { // interrupt has missed the link
				l.reset()
			}
			go s.send()
			return l, nil
		case ended:
			return nil, nil
		case refused, abandoned && !unanswered, !idle && time.Since(waiting) > s.c.opts.Patience:
			return nil, err
		case idle:
			waiting = time.Now()
		}
		syncutil.Sleep(s.ctx, redialDelay)
	}
}

// open makes one attempt at a link.
func (s *session) open() (_ *upstream, err error) {
	ctx, cancel := context.WithTimeout(s.ctx, probeEvery)
	defer cancel()
	l := new(upstream)
	if l.choice, l.breaks, err = s.c.cluster.choose(ctx); err != nil {
		return nil, err
	}
	if l.wire, err = dial(l.usable, l.node.addr, &s.c.opts, s.c.opts.Patience); err == nil {
		l.reserve = s.c.reserve
		stop := context.AfterFunc(s.ctx, l.reset)
		err = s.rebuild(l)
		stop()
		if err != nil {
			l.close()
		}
	}
	if err != nil {
		syncutil.Signal(l.node.poke)
		return nil, err
	}
	l.opened, l.heard = time.Now(), time.Now()
	return l, nil
}

// rebuild gives a new link the connection's state, and settles the commands that earlier links have left unanswered.
// Meanwhile only this goroutine changes the state and the requests.
func (s *session) rebuild(l *upstream) error {
	if !s.state.movable(l.exact) {
		return errWatching
	}
	if err := s.admit(l); err != nil {
		return err
	}
	var commands []byte
	s.mu.Lock()
	s.id.epoch++
	if l.exact {
		host, _, _ := net.SplitHostPort(s.client.LocalAddr().String())
		commands = link.AppendFrame(nil, link.Attach, s.id.token, s.id.epoch, host)
	}
	unsent := slices.IndexFunc(s.queue, func(r *request) bool { return !r.sent() })
	if unsent < 0 {
		unsent = len(s.queue)
	}
	unanswered := slices.Clone(s.queue[:unsent])
	s.mu.Unlock()
	state, required, more := s.state.rebuild()
	commands = append(commands, state...)
	if len(commands) > 0 {
		if _, err := l.Write(commands); err != nil {
			return err
		}
	}
	for i := range required + more {
		reply, err := l.ask(nil, rebuildTimeout)
		switch {
		case err != nil:
			return err
		case i >= required || !isError(reply):
		case link.Refused(reply):
			return errors.New(replyError(reply).Error())
		default:
			return replyError(bytes.Clone(reply))
		}
	}
	knownFrom, err := s.resume(l, unanswered)
	if err == nil {
		s.giveUpBelow(knownFrom, unanswered)
	}
	return err
}

// admit keeps a client on another machine from the trust that the node has in the connector's address.
func (s *session) admit(l *upstream) error {
	if tcp, ok := s.client.RemoteAddr().(*net.TCPAddr); s.c.opts.Insecure || ok && tcp.IP.IsLoopback() {
		return nil
	}
	reply, err := l.ask(ping, rebuildTimeout)
	if err == nil && !bytes.HasPrefix(reply, []byte("-NOAUTH ")) {
		return errRemote
	}
	return err
}

// resume fences the earlier links, and returns the number from which the node knows the outcome of their commands.
func (s *session) resume(l *upstream, unanswered []*request) (knownFrom uint64, _ error) {
	if !l.exact || !slices.ContainsFunc(unanswered, func(r *request) bool { return r.kind == write && r.fenced }) {
		return math.MaxUint64, nil
	}
	head, next := unanswered[0], unanswered[len(unanswered)-1].number+1
	reply, err := l.ask(link.AppendFrame(nil, link.Resume, head.number, head.since, next), rebuildTimeout)
	if err != nil {
		return 0, err
	}
	if n, ok := resp.ParseInt(bytes.TrimSpace(reply[1:])); ok {
		return uint64(n), nil
	}
	s.c.cluster.recheck(s.ctx, l.node, l.breaks)
	if err := l.current.Err(); err != nil { // another node may do better
		return 0, err
	}
	s.c.log.Warn("cannot learn the outcome of a client's writes", "client", s.client.RemoteAddr(), "error", replyError(reply))
	return math.MaxUint64, nil
}

// giveUpBelow answers the commands that must not be sent again.
func (s *session) giveUpBelow(knownFrom uint64, unanswered []*request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	overtaken := false
	for _, r := range slices.Backward(unanswered) {
		switch {
		case r.fetches && !r.fenced: // its node returns what it has taken
			r.sentAt = time.Time{}
		case r.kind == unlogged:
			s.answerLocked(r, render.ErrUnknownOutcome)
		case r.kind == write && (!r.fenced || r.number < knownFrom):
			s.answerLocked(r, cmp.Or(unknownTexts[r.name], render.ErrUnknownOutcome))
			overtaken = true
		case r.kind == read && overtaken:
			s.answerLocked(r, link.ErrOvertaken)
		}
	}
}

// unknownTexts has the commands for which a node words an unknown outcome differently.
var unknownTexts = map[string]string{"xadd": render.ErrUnknownAdd}

package connector

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"tercet.dev/tercet/compat/internal/link"
)

const (
	probeEvery = 200 * time.Millisecond
	// renewEvery is how long the probes use one connection. A node closes it after 30 s, because it has no login.
	renewEvery = 20 * time.Second
	// lastChance is a further wait for a reply that is overdue, since the connector itself may have been paused.
	lastChance = 50 * time.Millisecond
)

var (
	probeFrame     = link.AppendFrame(nil, link.Probe)
	errSilent      = errors.New("does not answer")
	errClusterMode = errors.New("runs with --valkey-mode cluster, in which clients follow the leader themselves")
)

// prober asks one node for its status.
type prober struct {
	addr   string
	opts   *Options
	wire   *wire
	opened time.Time
	// breaks counts the connections that have failed.
	breaks uint64
}

// probe tries a new connection if the old one has been closed, which alone says nothing about the node.
func (p *prober) probe(ctx context.Context) (link.Status, error) {
	if time.Since(p.opened) > renewEvery {
		p.close()
	}
	reused := p.wire != nil
	status, err := p.ask(ctx)
	if err == nil {
		return status, nil
	}
	p.close()
	p.breaks++
	if reused && !errors.Is(err, errSilent) {
		return p.probe(ctx)
	}
	return status, err
}

func (p *prober) ask(ctx context.Context) (_ link.Status, err error) {
	if p.wire == nil {
		if p.wire, err = dial(ctx, p.addr, p.opts, p.opts.Silence); err != nil {
			return link.Status{}, err
		}
		p.opened = time.Now()
	}
	reply, err := p.wire.ask(probeFrame, p.opts.Silence)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		reply, err = p.wire.ask(nil, lastChance)
	}
	status, ok := link.ParseStatus(reply)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return status, errSilent
	case err != nil:
		return status, fmt.Errorf("closes the connection, as it would without the TLS that it requires: %w", err)
	case ok && status.Role == link.Redirecting:
		return status, errClusterMode
	case ok:
		return status, nil
	case bytes.HasPrefix(reply, []byte("-ERR unknown command")), bytes.HasPrefix(reply, []byte("-NOAUTH")):
		return link.Status{Role: link.Follower}, nil // release 0.11.0 or earlier
	}
	return status, replyError(reply)
}

// pause waits until the next probe is due, and reports whether the connector is still open.
func (p *prober) pause(ctx context.Context, poke <-chan struct{}) bool {
	select {
	case <-time.After(probeEvery):
	case <-poke:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

func (p *prober) close() {
	if p.wire != nil {
		p.wire.close()
		p.wire = nil
	}
}

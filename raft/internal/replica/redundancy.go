package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/raft/internal/datadir"
)

// VerifySubject is the subject of requests to verify a node's whole store, before the requester deletes
// its own outdated packs. The request is repeated until the verification is done.
//
//	request   log index that the node must have applied | attempt, or 0 to check only the preconditions
//	response  done u8
const VerifySubject = "verify-state"

const (
	// redundantCopies is the number of other nodes that must hold the state.
	redundantCopies = 2
	verifyPoll      = 250 * time.Millisecond
	verifyTimeout   = 5 * time.Second
)

// verification is the latest check of this node's store on behalf of another node.
type verification struct {
	mu      sync.Mutex
	attempt uint64
	running bool
	err     error
}

// ServeVerify answers a request with the subject VerifySubject.
func (r *Replica) ServeVerify(request []byte) ([]byte, error) {
	in := codec.Reader{Rest: request}
	index, attempt := in.Uvarint(), in.Uvarint()
	switch {
	case in.Failed:
		return nil, codec.ErrMalformed
	case !slices.Contains(r.InSync().Nodes, r.cfg.ID) || r.Stalled() || r.appliedIndex.Load() < index:
		return nil, errors.New("it is not in sync")
	case len(r.Engine.Integrity().DamagedPacks()) > 0:
		return nil, errors.New("it has a damaged pack")
	case attempt == 0:
		return codec.AppendBool(nil, false), nil
	}
	v := &r.snaps.verification
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.running && v.attempt != attempt {
		v.attempt, v.running, v.err = attempt, true, nil
		r.tasks.Go(func() {
			err := r.cfg.VerifyStore(true)
			v.mu.Lock()
			defer v.mu.Unlock()
			v.running, v.err = false, err
		})
	}
	return codec.AppendBool(nil, !v.running), v.err
}

// awaitRedundancy implements integrity.Sources.Redundant for the snapshot m.
func (r *Replica) awaitRedundancy(m proto.Meta, keepAlive func() error) error {
	others := slices.DeleteFunc(hraft.DecodeConfiguration(m.Configuration).Servers, func(s hraft.Server) bool {
		return proto.NodeID(s.ID) == r.cfg.ID
	})
	for _, s := range others {
		r.reach(s.ID, s.Address)
	}
	var refusals error
	// The first round starts no verification, which would be wasted unless enough nodes qualify.
	for attempt, next := uint64(0), rand.Uint64()|1; ; attempt = next {
		request, verified := binary.AppendUvarint(binary.AppendUvarint(nil, m.Index), attempt), 0
		others = slices.DeleteFunc(others, func(s hraft.Server) bool {
			ctx, cancel := context.WithTimeout(context.Background(), verifyTimeout)
			defer cancel()
			response, err := r.cfg.Ask(ctx, proto.NodeID(s.ID), VerifySubject, request)
			if err != nil {
				refusals = errors.Join(refusals, fmt.Errorf("%s: %w", datadir.NameOf(proto.NodeID(s.ID)), err))
			} else if slices.Equal(response, []byte{1}) {
				verified++
			}
			return err != nil
		})
		switch {
		case verified >= redundantCopies:
			return keepAlive()
		case len(others) < redundantCopies:
			return errors.Join(errors.New("fewer than two other nodes have a verified copy"), refusals)
		}
		if err := errors.Join(keepAlive(), r.tasks.Sleep(context.Background(), verifyPoll)); err != nil {
			return err
		}
	}
}

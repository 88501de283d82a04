package repair

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/syncutil"
)

// FetchSubject is the subject of requests for a payload. Numbers are varints unless a width is given.
//
//	request   topic | base | is part u8 | part | offset
//	response  0 | size | xxHash64 u64le | bytes from offset on      intact
//	          3                                                     damaged or unreadable
//	          4                                                     not stored
const FetchSubject = "payload"

const (
	answerIntact  = 0
	answerDamaged = 3
	answerAbsent  = 4
)

const (
	// chunkBytes limits a response, which must fit in a frame.
	chunkBytes = 4 << 20
	// fetchTimeout limits a request, for which a consumer or Apply may be waiting. A member that exceeds it is skipped for silentFor.
	fetchTimeout = 5 * time.Second
	silentFor    = 5 * time.Second
	// connectGrace is how long after its start a node retries a fetch. Apply may need a payload before the node has connected to the others.
	connectGrace = 3 * time.Second
)

var errNotRunning = errors.New("the node is starting or stopping")

// ServeFetch answers a request with the subject FetchSubject.
func (s *Service) ServeFetch(question []byte) ([]byte, error) {
	if !s.running() {
		return nil, errNotRunning
	}
	r := codec.Reader{Rest: question}
	id, offset := integrity.ReadID(&r), r.Uvarint()
	if err := r.Err(); err != nil {
		return nil, err
	}
	payload, err := s.store.ReadPayload(id)
	switch {
	case errors.Is(err, integrity.ErrDamaged):
		return []byte{answerDamaged}, nil
	case errors.Is(err, integrity.ErrAbsent):
		return []byte{answerAbsent}, nil
	case err != nil:
		return nil, err
	}
	b := binary.AppendUvarint([]byte{answerIntact}, uint64(len(payload)))
	b = binary.LittleEndian.AppendUint64(b, xxhash.Sum64(payload))
	rest := payload[min(offset, uint64(len(payload))):]
	return append(b, rest[:min(len(rest), chunkBytes)]...), nil
}

// Fetch implements integrity.Peers.
func (s *Service) Fetch(id integrity.PayloadID, accept func([]byte) bool) (integrity.Copy, error) {
	if !s.running() {
		return integrity.Copy{}, errNotRunning
	}
	for {
		c, retry, err := s.fetchOnce(id, accept)
		if !retry || time.Since(s.startedAt) > connectGrace || !syncutil.Sleep(s.ctx, connectGrace/30) {
			return c, err
		}
	}
}

// fetchOnce asks each member in turn. retry is set if it failed and some member may have a copy.
func (s *Service) fetchOnce(id integrity.PayloadID, accept func([]byte) bool) (c integrity.Copy, retry bool, err error) {
	var reasons []string
	for _, member := range s.Node.Members() {
		payload, err := s.fetchFrom(member, id)
		if err == nil && accept(payload) {
			return integrity.Copy{Payload: payload, Source: member}, false, nil
		}
		if err == nil {
			err = errors.New("it is further ahead and has dropped some of the messages")
		}
		reasons = append(reasons, fmt.Sprintf("%s: %v", member, err))
		retry = retry || !errors.Is(err, integrity.ErrDamaged)
	}
	if len(reasons) == 0 {
		return c, false, errors.New("there is no other node")
	}
	return c, retry, errors.New(strings.Join(reasons, "; "))
}

// fetchFrom fetches a payload from one member, in chunks.
func (s *Service) fetchFrom(member string, id integrity.PayloadID) (payload []byte, err error) {
	request := id.Append(nil)
	for {
		answer, err := s.ask(member, binary.AppendUvarint(request, uint64(len(payload))))
		if err != nil {
			return nil, err
		}
		r := codec.Reader{Rest: answer}
		switch kind := r.Byte(); kind {
		case answerIntact:
		case answerDamaged:
			return nil, integrity.ErrDamaged
		case answerAbsent:
			return nil, integrity.ErrAbsent
		default:
			r.Fail()
		}
		size, sum := r.Uvarint(), r.Uint64()
		if r.Failed || len(r.Rest) == 0 {
			return nil, codec.ErrMalformed
		}
		payload = append(payload, r.Rest...)
		if uint64(len(payload)) < size {
			continue
		}
		if xxhash.Sum64(payload) != sum {
			return nil, errors.New("the payload changed during the transfer")
		}
		return payload, nil
	}
}

// ask sends one request, unless the member has just timed out.
func (s *Service) ask(member string, request []byte) ([]byte, error) {
	s.mu.Lock()
	silent := time.Now().Before(s.silentUntil[member])
	s.mu.Unlock()
	if silent {
		return nil, errors.New("it does not respond")
	}
	ctx, cancel := context.WithTimeout(s.ctx, fetchTimeout)
	defer cancel()
	answer, err := s.Node.Ask(ctx, member, FetchSubject, request)
	if err != nil && ctx.Err() != nil {
		s.mu.Lock()
		s.silentUntil[member] = time.Now().Add(silentFor)
		s.mu.Unlock()
	}
	return answer, err
}

package query

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/codec"
)

// Seal returns a topic's state in one cell, and which of some idempotency keys it holds. With a Group, it returns only
// that group's token buckets.
type Seal struct {
	Topic, Group string
	seal.Request
}

func (r Seal) Pack() proto.Query {
	q := proto.Query{Kind: proto.QuerySeal, Topic: r.Topic, Group: r.Group}
	if r.ForOrigins {
		q.Table, q.Key = seal.OriginsTable, seal.EncodeOrigins(r.Origins)
	} else {
		q.Key = seal.EncodeKeys(r.Keys)
	}
	return q
}

func (Seal) Unpack(q proto.Query) (r Seal, err error) {
	r = Seal{Topic: q.Topic, Group: q.Group, ForOrigins: q.Table == seal.OriginsTable}
	if r.ForOrigins {
		r.Origins, err = seal.DecodeOrigins(q.Key)
	} else {
		r.Keys, err = seal.DecodeKeys(q.Key)
	}
	if err != nil {
		return Seal{}, malformedQuery()
	}
	return r, nil
}

func (Seal) PackAnswer(s seal.State) proto.Answer {
	b := make([]byte, 0, 64)
	if rates := s.Rates; rates != nil {
		b = codec.AppendVarint(codec.AppendVarint(codec.AppendVarint(b, rates.Idle), rates.Tokens), rates.KeysFullIn)
		return proto.Answer{Last: string(b), More: true}
	}
	b = codec.AppendBool(codec.AppendBool(binary.AppendUvarint(b, s.Epoch), s.Streamed), s.Coalesces)
	b = codec.AppendVarint(codec.AppendVarint(codec.AppendVarint(b, s.Now), s.IdempotentUntil), s.KeyedUntil)
	for _, held := range s.Held {
		b = codec.AppendBool(b, held)
	}
	return proto.Answer{Last: string(b), More: s.Evicts}
}

func (r Seal) UnpackAnswer(a proto.Answer) (seal.State, error) {
	var s seal.State
	in := codec.Reader{Rest: []byte(a.Last)}
	if r.Group != "" && a.More {
		s.Rates = &seal.Rates{Idle: in.Varint(), Tokens: in.Varint(), KeysFullIn: in.Varint()}
	} else {
		s = seal.State{
			Evicts: a.More, Epoch: in.Uvarint(), Streamed: in.Bool(), Coalesces: in.Bool(),
			Now: in.Varint(), IdempotentUntil: in.Varint(), KeyedUntil: in.Varint(),
		}
		for len(in.Rest) > 0 {
			s.Held = append(s.Held, in.Bool())
		}
	}
	if in.Err() != nil {
		return seal.State{}, malformedAnswer()
	}
	return s, nil
}

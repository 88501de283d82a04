package query

import (
	"tercet.dev/tercet/engine/proto"
)

// A DB must be 0 below feature level 3.

// Call runs a read-only Valkey command of engine/kv.
type Call struct {
	DB uint8
	// Args is the argument vector, as in proto.Call.
	Args []string
	// A nonzero Max makes a read that needs too much work fail with errs.ReplyTooLarge.
	Max int
}

func (r Call) Pack() proto.Query {
	s := &proto.StreamQuery{Keys: r.Args}
	return proto.Query{Kind: proto.QueryCall, DB: r.DB, Max: r.Max, Stream: s}
}

func (Call) Unpack(q proto.Query) (Call, error) {
	s := arguments(&q)
	return Call{DB: q.DB, Max: q.Max, Args: s.Keys}, nil
}

// A Reply is the answer to Call.
type Reply struct {
	// Value is for kv.Decode.
	Value []byte
	// Hits and Misses count the command's lookups of keys, from feature level 5.
	Hits, Misses uint64
}

func (Call) PackAnswer(v Reply) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Value: v.Value, Count: v.Hits, Next: v.Misses}}
}

func (Call) UnpackAnswer(a proto.Answer) (Reply, error) {
	s := results(&a)
	return Reply{s.Value, s.Count, s.Next}, nil
}

// Keys describes each of some keys, for EXISTS, TYPE, the TTL family and WATCH.
type Keys struct{ Keys []string }

func (r Keys) Pack() proto.Query {
	s := &proto.StreamQuery{Keys: r.Keys}
	return proto.Query{Kind: proto.QueryKeys, Stream: s}
}

func (Keys) Unpack(q proto.Query) (Keys, error) {
	s := arguments(&q)
	return Keys{Keys: s.Keys}, nil
}

func (Keys) PackAnswer(keys []proto.KeyInfo) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Keys: keys}}
}

func (Keys) UnpackAnswer(a proto.Answer) ([]proto.KeyInfo, error) { return results(&a).Keys, nil }

// Scan is a step of SCAN or KEYS. It examines at most Count keys after Cursor.
type Scan struct {
	DB            uint8
	Cursor, Count uint64
	// Match is a glob pattern, and Type the name of a proto.KeyType. Either may be empty.
	Match, Type string
}

func (r Scan) Pack() proto.Query {
	s := &proto.StreamQuery{Cursor: r.Cursor, Count: r.Count, Match: r.Match, Type: r.Type}
	return proto.Query{Kind: proto.QueryScan, DB: r.DB, Stream: s}
}

func (Scan) Unpack(q proto.Query) (Scan, error) {
	s := arguments(&q)
	return Scan{DB: q.DB, Cursor: s.Cursor, Count: s.Count, Match: s.Match, Type: s.Type}, nil
}

// A ScanPage is the answer to Scan.
type ScanPage struct {
	Keys []proto.KeyInfo
	// Next is the Cursor of the next step, or 0 at the end.
	Next uint64
	// Work counts the keys examined and the steps of pattern matching. It does not leave the node.
	Work int
}

func (Scan) PackAnswer(p ScanPage) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Keys: p.Keys, Next: p.Next, Work: p.Work}}
}

func (Scan) UnpackAnswer(a proto.Answer) (ScanPage, error) {
	s := results(&a)
	return ScanPage{s.Keys, s.Next, s.Work}, nil
}

// DBSize is DBSIZE.
type DBSize struct{ DB uint8 }

func (r DBSize) Pack() proto.Query { return proto.Query{Kind: proto.QueryDBSize, DB: r.DB} }

func (DBSize) Unpack(q proto.Query) (DBSize, error) { return DBSize{DB: q.DB}, nil }

func (DBSize) PackAnswer(n uint64) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Count: n}}
}

func (DBSize) UnpackAnswer(a proto.Answer) (uint64, error) { return results(&a).Count, nil }

// String is GET, with nil for a missing key. Only the transactions in old logs have it: a node sends a Call.
type String struct{ Key string }

func (r String) Pack() proto.Query { return proto.Query{Kind: proto.QueryString, Topic: r.Key} }

func (String) Unpack(q proto.Query) (String, error) { return String{Key: q.Topic}, nil }

func (String) PackAnswer(value []byte) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Value: value}}
}

func (String) UnpackAnswer(a proto.Answer) ([]byte, error) { return results(&a).Value, nil }

// RandomKey is RANDOMKEY, with nil for an empty database. Like String, it occurs only in old logs.
type RandomKey struct {
	DB   uint8
	Seed uint64
}

func (r RandomKey) Pack() proto.Query {
	s := &proto.StreamQuery{Cursor: r.Seed}
	return proto.Query{Kind: proto.QueryRandomKey, DB: r.DB, Stream: s}
}

func (RandomKey) Unpack(q proto.Query) (RandomKey, error) {
	s := arguments(&q)
	return RandomKey{DB: q.DB, Seed: s.Cursor}, nil
}

func (RandomKey) PackAnswer(key *proto.KeyInfo) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Keys: listOf(key)}}
}

func (RandomKey) UnpackAnswer(a proto.Answer) (*proto.KeyInfo, error) {
	return first(results(&a).Keys), nil
}

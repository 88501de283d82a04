package query

import (
	"tercet.dev/tercet/engine/proto"
)

// Documents lists the replicated configuration values of a table whose keys sort above After and whose revisions are
// above Since. With a Key, it returns only that value, if it exists.
type Documents struct {
	Table, Key, After string
	Since             uint64
	Max               int
}

func (r Documents) Pack() proto.Query {
	return proto.Query{
		Kind: proto.QueryDocuments, Table: r.Table, Key: r.Key, After: r.After, From: r.Since, Max: r.Max,
	}
}

func (Documents) Unpack(q proto.Query) (Documents, error) {
	return Documents{Table: q.Table, Key: q.Key, After: q.After, Since: q.From, Max: q.Max}, nil
}

// A DocumentPage is sorted by key.
type DocumentPage struct {
	Documents []proto.StoredDocument
	// More is set if the list continues after the last key.
	More bool
}

func (Documents) PackAnswer(p DocumentPage) proto.Answer {
	return proto.Answer{Documents: p.Documents, More: p.More}
}

func (Documents) UnpackAnswer(a proto.Answer) (DocumentPage, error) {
	return DocumentPage{a.Documents, a.More}, nil
}

// Document is Documents for one key. Its answer is nil if the value does not exist.
type Document struct{ Table, Key string }

func (r Document) Pack() proto.Query { return Documents{Table: r.Table, Key: r.Key}.Pack() }

func (Document) UnpackAnswer(a proto.Answer) (*proto.StoredDocument, error) {
	return first(a.Documents), nil
}

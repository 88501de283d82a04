package proto

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// CmdConditionalPublish is the kind of ConditionalPublish.
const CmdConditionalPublish Kind = 58

// ConditionalPublish publishes messages and replaces a document atomically, if the document is at a given revision. A producer that keeps
// its cursor in the document thus publishes exactly once. It needs feature level 4.
//
// If the document is missing or has another revision, the code is errs.Conflict. Otherwise the result is that of the publish, and the
// document changes only if that succeeds; its new revision is Published.Index. The write records progress, not a change of
// configuration, so Effects.Documents leaves it out.
type ConditionalPublish struct {
	Table, Key string
	IfRevision uint64
	Value      []byte
	Publish    Publish
}

// Kind implements Command.
func (c *ConditionalPublish) Kind() Kind { return CmdConditionalPublish }

// AppendTo implements Command.
func (c *ConditionalPublish) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdConditionalPublish), commandVersion)
	b = codec.AppendBytes(codec.AppendBytes(b, c.Table), c.Key)
	b = codec.AppendBytes(binary.AppendUvarint(b, c.IfRevision), c.Value)
	return appendPublishBody(b, &c.Publish)
}

// DocumentSwap parses a ConditionalPublish up to the body of its publish, which follows in r.
func (r *Reader) DocumentSwap() (table, key []byte, revision uint64, value []byte) {
	return r.Bytes(), r.Bytes(), r.Uvarint(), r.Bytes()
}

func decodeConditionalPublish(r *Reader) Command {
	table, key, revision, value := r.DocumentSwap()
	return &ConditionalPublish{Table: string(table), Key: string(key), IfRevision: revision, Value: value, Publish: *decodePublish(r).(*Publish)}
}

func inspectConditionalPublish(r Reader) (CommandInfo, error) {
	r.DocumentSwap()
	return inspectPublish(r)
}

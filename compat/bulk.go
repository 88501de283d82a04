package compat

import (
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// A data command or a transaction that is too large for a log entry, such as a bulk enqueue, is uploaded in parts like a large stream
// entry. A small command then applies it atomically, at its place in the pipeline.

// inlineBytesMax is the size up to which a command is proposed as it is.
const inlineBytesMax = limits.EntryBytesMax - 4<<10

// submitBulk is submit for a data command that does not fit a log entry.
func (c *conn) submitBulk(op *operation) {
	cmd, st, err := c.stageBulk(encode(op))
	if err != nil {
		c.w.Error(errorText(err))
		c.emit()
		return
	}
	c.submit(cmd, op.word, st, c.replyRoom(op))
}

// stageBulk uploads an encoded command and returns the one that applies it. After an error nothing has happened.
func (c *conn) stageBulk(cmd []byte) ([]byte, *staging, error) {
	if len(cmd) > limits.BulkWriteBytesMax {
		return nil, nil, errs.New(errs.MessageTooLarge, "the write is larger than %d MiB: split it", limits.BulkWriteBytesMax>>20)
	}
	var uploaded engine.Uploaded
	st, err := c.stageWith(1, func(p *partWriter, _ int) error {
		uploaded = engine.Uploaded{Upload: p.large.Upload, Bytes: int64(len(cmd))}
		_, err := p.Write(cmd)
		return err
	})
	return uploaded.AppendTo(nil), st, err
}

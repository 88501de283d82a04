package engine

import (
	"encoding/binary"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// CmdUploaded is the kind of a command that is too large for a log entry.
const CmdUploaded Kind = 91

// Uploaded applies the command that is the contents of an upload without a topic, ends the upload, and has that command's result.
// The parts must be in earlier entries. The command is a Call, or an Exec that adds no stream entries, since those refer to their
// log entry.
type Uploaded struct {
	Upload uint64
	// Bytes is the length of the command.
	Bytes int64
}

// Kind implements Command.
func (c *Uploaded) Kind() Kind { return CmdUploaded }

// AppendTo implements Command.
func (c *Uploaded) AppendTo(b []byte) []byte {
	b = binary.AppendUvarint(append(b, byte(CmdUploaded), commandVersion), c.Upload)
	return binary.AppendUvarint(b, uint64(c.Bytes))
}

func decodeUploaded(r *reader) Command {
	return &Uploaded{Upload: r.Uvarint(), Bytes: int64(r.UpTo(limits.BulkWriteBytesMax))}
}

func (e *Engine) applyUploaded(c *Uploaded, res *Result) error {
	u := e.uploads[c.Upload]
	switch {
	case e.level < levelThree:
		res.Code = errs.Unsupported
		return nil
	case u == nil || u.topic != 0:
		res.Code = errs.UploadNotFound
		return nil
	case u.bytes != c.Bytes || slices.ContainsFunc(e.newParts, func(p part) bool { return p.upload == u.id }):
		res.Code = errs.Conflict
		return nil
	}
	cmd := make([]byte, 0, u.bytes)
	for number := range u.parts {
		data, err := e.readPart(0, u.id, number, false)
		if err != nil {
			return err
		}
		cmd = append(cmd, data...)
	}
	if int64(len(cmd)) != u.bytes {
		return fmt.Errorf("upload %d has %d bytes instead of %d: %w", u.id, len(cmd), u.bytes, errMalformed)
	}
	e.endUpload(u, true)
	if !uploadable(cmd) {
		res.Code = errs.BadRequest
		return nil
	}
	return e.command(cmd, 0, res)
}

func uploadable(cmd []byte) bool {
	kind, r, err := openCommand(cmd)
	if err != nil || kind != CmdExec {
		return kind == CmdCall
	}
	r.execWatches()
	for range r.Count(2) {
		if it := r.execItem(); !it.read && len(it.bytes) > 0 && (Kind(it.bytes[0]) == CmdStreamAdd || Kind(it.bytes[0]) == CmdPublish) {
			return false
		}
	}
	return true
}

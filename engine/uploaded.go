package engine

import (
	"encoding/binary"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// CmdUploaded is the kind of a command that is too large for a log entry.
const CmdUploaded Kind = 91

// Uploaded applies a command that was sent as an upload without a topic, ends the upload and
// returns the command's result. The parts must be in earlier entries. The command is a Call, or an
// Exec that adds no stream entries, since those refer to their log entry. From feature level 4 the
// leader runs it in a Transaction, and it may also be a Script, another key command or any Exec.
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
	return &Uploaded{Upload: r.Uvarint(), Bytes: int64(r.UpTo(limits.TransactionBytesMax))}
}

func applyUploaded(sh *shardState, c *Uploaded, res *Result) error {
	u := sh.Uploads.uploads[c.Upload]
	switch {
	case c.Bytes > limits.BulkWriteBytesMax:
		res.Code = errs.BadRequest
		return nil
	case sh.level < feature.Level3:
		res.Code = errs.Unsupported
		return nil
	case u == nil || u.topic != 0:
		res.Code = errs.UploadNotFound
		return nil
	case u.bytes != c.Bytes || slices.ContainsFunc(sh.Uploads.newParts, func(p part) bool { return p.upload == u.id }):
		res.Code = errs.Conflict
		return nil
	}
	cmd, err := sh.Uploads.readUpload(u.id, u.bytes)
	if err != nil {
		return err
	}
	if int64(len(cmd)) != u.bytes {
		return fmt.Errorf("upload %d has %d bytes instead of %d: %w", u.id, len(cmd), u.bytes, errMalformed)
	}
	sh.Uploads.endUpload(u, true)
	if !uploadable(cmd) {
		res.Code = errs.BadRequest
		return nil
	}
	return command(sh, cmd, 0, res)
}

// readUpload returns the first size bytes of an upload without a topic, or fewer if a checkpoint has deleted it.
func (us *uploadState) readUpload(id uint64, size int64) ([]byte, error) {
	contents := make([]byte, 0, size)
	for number := uint32(0); int64(len(contents)) < size; number++ {
		data, err := us.readPart(0, id, number, false)
		if data == nil || err != nil {
			return contents, err
		}
		contents = append(contents, data...)
	}
	return contents, nil
}

// loadUpload is readUpload for a caller without locks.
func (us *uploadState) loadUpload(id uint64, size int64) (contents []byte, err error) {
	us.dbMu.RLock()
	defer us.dbMu.RUnlock()
	if err := us.Err(); err != nil {
		return nil, err
	}
	defer us.recoverCorruption(&err)
	if contents, err = us.readUpload(id, size); err == nil && int64(len(contents)) != size {
		err = errs.Of(errs.UploadNotFound)
	}
	return contents, err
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

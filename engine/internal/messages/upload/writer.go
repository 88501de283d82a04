package upload

import (
	"hash/crc32"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Writer uploads a transaction's rows, results or large stream entries on the leader. It proposes one log entry of parts at a time, so
// other commands wait behind at most one such entry.
type Writer struct {
	propose func(cmds [][]byte) ([]proto.Result, error)
	Large   proto.Large
	part    []byte
	pending [][]byte
}

const partsPerEntry = limits.EntryBytesTarget / limits.PartBytes

// NewWriter proposes open, the command that starts the upload, and returns a Writer for its contents.
func NewWriter(propose func([][]byte) ([]proto.Result, error), open proto.Command) (*Writer, error) {
	u := &Writer{propose: propose, pending: [][]byte{open.AppendTo(nil)}, part: make([]byte, 0, limits.PartBytes)}
	results, err := u.send()
	if err == nil {
		u.Large.Upload = results[0].Upload
	}
	return u, err
}

// Write implements io.Writer.
func (u *Writer) Write(b []byte) (int, error) {
	for rest := b; len(rest) > 0; {
		n := min(len(rest), limits.PartBytes-len(u.part))
		u.part, rest = append(u.part, rest[:n]...), rest[n:]
		if len(u.part) == limits.PartBytes {
			u.endPart()
		}
		if len(u.pending) == partsPerEntry {
			if _, err := u.send(); err != nil {
				return 0, err
			}
		}
	}
	return len(b), nil
}

func (u *Writer) endPart() {
	part := proto.UploadPart{Upload: u.Large.Upload, Number: u.Large.Parts, Data: u.part}
	u.pending = append(u.pending, part.AppendTo(make([]byte, 0, len(u.part)+32)))
	u.Large.Parts++
	u.Large.Bytes += int64(len(u.part))
	u.Large.CRC = crc32.Update(u.Large.CRC, proto.Castagnoli, u.part)
	u.part = u.part[:0]
}

// Close proposes the remaining parts. The upload stays open for the command that uses it.
func (u *Writer) Close() (err error) {
	if len(u.part) > 0 {
		u.endPart()
	}
	if len(u.pending) > 0 {
		_, err = u.send()
	}
	return err
}

func (u *Writer) send() ([]proto.Result, error) {
	results, err := u.propose(u.pending)
	u.pending = nil
	for i := range results {
		if err == nil && results[i].Code != errs.OK {
			err = errs.Of(results[i].Code)
		}
	}
	return results, err
}

package engine

import (
	"fmt"
	"slices"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

func applyUploaded(sh *shardState, c *proto.Uploaded, res *proto.Result) error {
	u := sh.Uploads.uploads[c.Upload]
	switch {
	case c.Bytes > limits.BulkWriteBytesMax:
		res.Code = errs.BadRequest
		return nil
	case sh.Level < feature.Level3:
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
		return fmt.Errorf("upload %d has %d bytes instead of %d: %w", u.id, len(cmd), u.bytes, proto.ErrMalformed)
	}
	sh.Uploads.endUpload(u, true)
	if !proto.Uploadable(cmd) {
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
	us.DBMu.RLock()
	defer us.DBMu.RUnlock()
	if err := us.Err(); err != nil {
		return nil, err
	}
	defer us.RecoverCorruption(&err)
	if contents, err = us.readUpload(id, size); err == nil && int64(len(contents)) != size {
		err = errs.Of(errs.UploadNotFound)
	}
	return contents, err
}

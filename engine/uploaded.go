package engine

import (
	"fmt"
	"slices"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/upload"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

func applyUploaded(sh *shard.Shard, c *proto.Uploaded, res *proto.Result) error {
	u := sh.Uploads.ByID[c.Upload]
	switch {
	case c.Bytes > limits.BulkWriteBytesMax:
		res.Code = errs.BadRequest
		return nil
	case sh.Level < feature.Level3:
		res.Code = errs.Unsupported
		return nil
	case u == nil || u.Topic != 0:
		res.Code = errs.UploadNotFound
		return nil
	case u.Bytes != c.Bytes || slices.ContainsFunc(sh.Uploads.NewParts, func(p upload.Part) bool { return p.Upload == u.ID }):
		res.Code = errs.Conflict
		return nil
	}
	cmd, err := sh.Uploads.ReadUpload(u.ID, u.Bytes)
	if err != nil {
		return err
	}
	if int64(len(cmd)) != u.Bytes {
		return fmt.Errorf("upload %d has %d bytes instead of %d: %w", u.ID, len(cmd), u.Bytes, proto.ErrMalformed)
	}
	sh.Uploads.EndUpload(u, true)
	if !proto.Uploadable(cmd) {
		res.Code = errs.BadRequest
		return nil
	}
	return command(sh, cmd, 0, res)
}

package upload

import (
	"fmt"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/rowbuf"
)

// StagedRows is the delta of a large transaction that has not committed. The upload is its durable form.
type StagedRows struct {
	Upload uint64
	Delta  *rowbuf.Staged
}

// add must be called for each part of every upload.
func (s *StagedRows) add(upload uint64, part []byte) {
	if upload == s.Upload {
		s.Delta.Add(part)
	}
}

// end must be called when any upload ends.
func (s *StagedRows) end(upload uint64) {
	if upload == s.Upload {
		*s = StagedRows{}
	}
}

// LoadStagedRows rebuilds the delta from the upload's checkpointed parts.
func (us *Set) LoadStagedRows(upload uint64) error {
	u := us.ByID[upload]
	if u == nil {
		return nil
	}
	us.Staged = StagedRows{upload, rowbuf.NewStaged()}
	for number := range u.Parts {
		part, err := us.readPart(0, upload, number, false)
		if err != nil {
			return err
		}
		if part == nil {
			return fmt.Errorf("part %d of upload %d is missing: %w", number, upload, proto.ErrMalformed)
		}
		us.Staged.Delta.Add(part)
	}
	return nil
}

package upload

import (
	"fmt"

	"tercet.dev/tercet/engine/internal/storage/rowbuf"
	"tercet.dev/tercet/engine/proto"
)

// StagedRows indexes, in memory, the changed rows of a large transaction that has not committed. After a restart it is rebuilt from the
// upload that carries the rows.
type StagedRows struct {
	Upload uint64
	Delta  *rowbuf.Staged
}

// add indexes a part if it belongs to the large transaction's upload. Call it for each part of every upload.
func (s *StagedRows) add(upload uint64, part []byte) {
	if upload == s.Upload {
		s.Delta.Add(part)
	}
}

// end discards the rows if the upload that ended is the large transaction's. Call it when any upload ends.
func (s *StagedRows) end(upload uint64) {
	if upload == s.Upload {
		*s = StagedRows{}
	}
}

// LoadStagedRows rebuilds a large transaction's changed rows from its upload's checkpointed parts.
func (us *Set) LoadStagedRows(upload uint64) error {
	u := us.ByID[upload]
	if u == nil {
		return nil
	}
	us.Staged = StagedRows{upload, new(rowbuf.Staged)}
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

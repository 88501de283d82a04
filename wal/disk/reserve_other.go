//go:build unix && !linux && !darwin

package disk

import (
	"errors"
	"os"
)

func reserve(*os.File, int64) error { return errors.ErrUnsupported }

//go:build !linux || portable

package store

import "errors"

func punchHole(uintptr, int64, int64) error { return errors.ErrUnsupported }

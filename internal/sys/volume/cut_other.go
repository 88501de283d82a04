//go:build !linux || portable

package volume

import "errors"

// Cut fails on this system.
func Cut(string) error { return errors.New("power loss can be simulated only on Linux") }

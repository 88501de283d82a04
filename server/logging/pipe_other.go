//go:build !linux || portable

package logging

import "io"

func growPipe(io.Writer) {}

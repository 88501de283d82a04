//go:build !linux || portable

package disk

import "time"

func sleep(d time.Duration) { time.Sleep(d) }

package repairlog

import "errors"

// ErrWaiting matches the error of a repair that gave up waiting for other nodes or for disk space.
// A later start may succeed without an operator.
var ErrWaiting = errors.New("the repair is waiting")

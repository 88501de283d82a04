package handle_test

import (
	"tercet.dev/tercet/engine/internal/handle"
	declared "tercet.dev/tercet/raft/handle"
)

var _ declared.Engine = (*handle.Handle)(nil)

package handle

import (
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/contract/notify"
	"tercet.dev/tercet/internal/contract/origin"
)

// Effects reaches the unexported part of engine.Effects.
type Effects interface {
	// Messages returns the pub/sub messages of the applied entry. They refer to the entry.
	Messages(fx *engine.Effects) []notify.Message
	// KeepAnswers sets a function that Apply calls for each Exec of reads that another node answers and no client session
	// records. If it returns a function, Apply answers the reads too, and passes it the result. Both run under the engine's lock.
	KeepAnswers(fx *engine.Effects, keep func(origin.Command) func(engine.Result))
}

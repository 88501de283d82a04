package handle

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/date"
)

// Date holds the date on which the voters agree.
type Date interface {
	Date() date.State
	SetDate(offset int64, cause date.Cause) proto.Command
	SetDateKind() proto.Kind
}

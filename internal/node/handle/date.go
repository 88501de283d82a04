package handle

import "tercet.dev/tercet/engine"

// Date holds the date on which the voters agree.
type Date interface {
	DateOffset() int64
	SetDate(offset int64, outage bool) engine.Command
}

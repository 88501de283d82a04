// Package finding has the results of the health checks, which package doctor makes and the console shows.
package finding

// Status is the severity of a finding.
type Status string

// A warning needs attention. A failure means that service, durability or security is impaired now.
const (
	OK      Status = "ok"
	Warning Status = "warn"
	Failure Status = "fail"
	// Unchecked is an item of the production checklist that the operator has to check.
	Unchecked Status = "todo"
)

// Finding is one result of a check. A warning or failure has a Fix.
type Finding struct {
	Check   string `json:"check"`
	Status  Status `json:"status"`
	Message string `json:"message"`
	Fix     string `json:"fix,omitempty"`
	// Cell is set if the check examined one cell of several.
	Cell *int `json:"cell,omitempty"`
	// Topic, if set, is the only topic or pattern that the finding concerns.
	Topic string `json:"-"`
	// Group, if set, is the only group of that topic that it concerns.
	Group string `json:"-"`
}

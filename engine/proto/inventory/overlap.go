package inventory

// An Overlap selects the messages of a topic that one group would deliver although another has handled them.
// The first group need not exist.
type Overlap struct {
	// Other is the second group.
	Other string
	// Except lists deployments to leave out.
	Except []string
	// Continuing lists the deployments whose unfinished messages Other will also handle. "" stands for all.
	Continuing []string
	// FromEnd is set if the first group, if it is missing, will start at the end of the topic.
	FromEnd bool
	// Parked selects the first group's dead letters, in place of what it has yet to deliver.
	Parked bool
}

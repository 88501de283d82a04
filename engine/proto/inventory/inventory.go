// Package inventory declares the request and the answer of query.Deployments, with which push finds the messages
// that deployments have left.
package inventory

// UnroutedGroup names the group that counts the losses of a topic which has an application's messages and no
// other group. From feature level 7, the topic's next group replaces it.
const UnroutedGroup = "tercet-unrouted"

// A Request asks about some deployments.
type Request struct {
	Deployments []string
	// Search asks for Stored and Groups, in the topics after After.
	Search bool
	After  string
	// Groupless restricts the search to the topics that have no group, not even UnroutedGroup.
	Groupless bool
}

// A Page is the response to a Request.
type Page struct {
	// Now is the cluster time.
	Now int64
	// Usages has an element for each deployment of the request.
	Usages []Usage
	// Next is the After of the next page, or empty at the end.
	Next string
}

// A Usage describes one deployment's messages.
type Usage struct {
	// Idle is a lower bound on the milliseconds since its last publish.
	Idle int64
	// Stored is set if a topic has one of its messages, finished or not.
	Stored bool
	// Groups are those that may have yet to finish one.
	Groups []Group
}

// A Group names a consumer group. The name is empty for a topic that has none but UnroutedGroup.
type Group struct {
	Topic, Name string
	// Polled is set if the group is read by consumers other than subscriptions.
	Polled bool
	// Unrouted counts the messages that wait here because no group is owed them.
	Unrouted uint64
}

// Add merges the usages of another page or cell into p.
func (p *Page) Add(other *Page) {
	for i := range min(len(p.Usages), len(other.Usages)) {
		u, o := &p.Usages[i], &other.Usages[i]
		u.Idle, u.Stored, u.Groups = min(u.Idle, o.Idle), u.Stored || o.Stored, append(u.Groups, o.Groups...)
	}
}

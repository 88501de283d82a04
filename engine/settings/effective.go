package settings

// Unpinned stands for a deployment in a query of a group. It selects the messages that no pinned
// subscription takes. It is not a valid deployment ID.
const Unpinned = "*"

// A Request holds the group settings that a subscription names. They can be read only after Resolve.
type Request struct{ asked Subscriber }

// RequestOf returns the request of a subscription, given as a pointer to any of its forms.
func RequestOf(subscription any, batchSize int64) Request {
	r := Request{Subscriber{BatchSize: uint64(batchSize)}}
	Subscriptions().Copy(&r.asked.Group, subscription)
	return r
}

// Effective holds the settings that apply to the messages of one subscription in one topic.
type Effective struct {
	Group
	// GroupConcurrency limits the messages in flight of all the group's subscriptions together.
	GroupConcurrency int
}

// Resolve completes the request with its group's own settings. combined is what the engine has made
// of all the group's subscriptions, or nil if this one is not among them yet.
func (r Request) Resolve(own, combined *Group) Effective {
	s := r.asked.inherit(own)
	if combined == nil {
		return Effective{Group: s.Group}
	}
	e := Effective{*combined, combined.MaxConcurrency}
	e.MaxDeliveries, e.Park, e.ParkedRetention, e.MaxConcurrency = s.MaxDeliveries, s.Park, s.ParkedRetention, s.MaxConcurrency
	return e
}

// Package life is the state machine of one message in one consumer group.
//
// The group keeps a Message from the first delivery until it has finished with the message and a cursor has passed
// it. Before and after that, the message is in the state None and takes no memory. These are the main ways:
//
//	                       ┌───────────────── deliver ──────────────────┐
//	                       ▼                                            │
//	None ── deliver ──► Leased ── lapse ────────────────► Lapsed ───────┤
//	  │                  │ │ └─── release, hand off ────► Released ─────┤
//	  │           cancel │ │ park                            │ retry    │
//	  │                  ▼ ▼                                 ▼          │
//	  │          Cancelled DeadLetter ─── redrive ──────► Requeued ─────┘
//	  │                    ▲
//	  └── park undelivered ┘
//
//	any state ── remove ──► None, or, ahead of the cursors: ── finish ──► Finished ── remove ──► None
//
// table.go has every state and every transition, and nothing else assigns a state. events.go has one function for each
// event. It updates the message's times and counts, and returns the Effects that the group must carry out. Only
// encoding.go knows how a message is stored.
//
// The package has no clock, store or settings. The group decides which event happens, and passes the times in, all in
// milliseconds of cluster time. An event that the table refuses is a bug in the caller, and panics.
package life

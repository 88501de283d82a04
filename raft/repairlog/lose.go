package repairlog

// LoseSubject is the subject of an operator's request that a node give up the payloads of one of
// its files. The question is a LoseRequest and the response a LoseResult, both as JSON.
const LoseSubject = "payload-lose"

// LoseRequest names a damaged payload file, by its path or base name.
type LoseRequest struct {
	File string `json:"file"`
	// Force removes the messages. Without it they are only counted.
	Force bool `json:"force"`
}

// LoseResult counts the messages that no member can read, by topic.
type LoseResult struct {
	Messages map[string]int `json:"messages"`
	// Refused, if set, says why nothing was removed.
	Refused string `json:"refused,omitempty"`
}

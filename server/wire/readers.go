package wire

import "time"

// Readers is the response to GET /v1/topics/{topic}/readers?group=. It describes the topic's oldest message, or the group's next one,
// and the clients of the node that responds. It is empty if there is no such message.
type Readers struct {
	PublishedAt  time.Time `json:"publishedAt,omitzero"`
	ExpiresAt    time.Time `json:"expiresAt,omitzero"`
	DeploymentID string    `json:"deploymentId,omitempty"`
	// AskedSecondsAgo is the age of the last XREAD or XRANGE, or of the group's last HTTP receive that covers the message's deployment.
	AskedSecondsAgo *uint32 `json:"askedSecondsAgo,omitempty"`
	// PinnedSecondsAgo is the age of the group's last HTTP receive that named any deployment.
	PinnedSecondsAgo *uint32 `json:"pinnedSecondsAgo,omitempty"`
}

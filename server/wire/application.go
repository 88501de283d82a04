package wire

// Application is the request of POST /v1/applications: the deployments and routes of a manifest.
type Application struct {
	// Source names the application, and is the source of its subscriptions.
	Source      string                  `json:"source"`
	Deployments []ApplicationDeployment `json:"deployments"`
	// HandOver sends the unfinished messages of pruned deployments to the current one.
	HandOver bool `json:"handOver,omitempty"`
	// Prune marks the other deployments as pruned, and removes the other routes of these.
	Prune bool `json:"prune,omitempty"`
}

// ApplicationDeployment is one deployment of an Application. Without an ID it has the routes that are not pinned.
type ApplicationDeployment struct {
	ID     string             `json:"deploymentId"`
	Routes []ApplicationRoute `json:"routes"`
}

// ApplicationRoute is one subscription of a deployment.
type ApplicationRoute struct {
	Topic         string `json:"topic"`
	ConsumerGroup string `json:"consumerGroup"`
	// Endpoint is the base URL of a route from a vercel.json, and otherwise the subscription's URL.
	Endpoint string `json:"endpoint"`
	// Vercel is set for a route from a vercel.json. Those share the application's signing secret.
	Vercel bool `json:"vercel,omitempty"`
}

// The states of an application's deployment.
const (
	DeploymentActive   = "active"
	DeploymentRetiring = "retiring"
	DeploymentRetired  = "retired"
)

// HandOverResult is the response to POST /v1/deployments/{deployment}/hand-over.
type HandOverResult struct {
	// Redriven counts the dead letters that were redriven.
	Redriven int64 `json:"redriven"`
	// Skipped has the messages whose route no current deployment has.
	Skipped []DrainGroup `json:"skipped"`
	// More is set if time ran out. Repeat the request for the remaining dead letters.
	More bool `json:"more,omitempty"`
	// Findings say what runs again, and what becomes of the skipped messages.
	Findings []Finding `json:"findings,omitempty"`
}

// PreviewSources is the response to GET /v1/applications: the sources that were applied as one preview, with its prefix.
type PreviewSources struct {
	Sources []string `json:"sources"`
}

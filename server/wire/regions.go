package wire

// HeaderResidency says whether a publish, or one message of a batch, may be stored outside its home region.
const HeaderResidency = "Tercet-Residency"

// The values of HeaderResidency.
const (
	// ResidencyFailover lets a neighbouring region store a message while its home region is unavailable. It is the default.
	ResidencyFailover = "failover"
	// ResidencyStrict rejects the publish while the home region is unavailable.
	ResidencyStrict = "strict"
)

// Residency is the JSON body of /v1/topics/{topic}/residency: whether the topic's messages may be stored in another region.
type Residency struct {
	Residency string `json:"residency"`
	// Unconfirmed lists the neighbouring regions that could not be told of a change of this setting.
	Unconfirmed []string `json:"unconfirmed,omitempty"`
}

// Regions is the response to GET /v1/regions.
type Regions struct {
	Region     string      `json:"region"`
	Residency  string      `json:"residency"`
	Neighbours []Neighbour `json:"neighbours"`
}

// The states of a neighbouring region, as this cluster sees it.
const (
	NeighbourUp   = "up"
	NeighbourDown = "down"
	// NeighbourRejecting means that the neighbour responds, but rejects this cluster's token or is not the configured region.
	NeighbourRejecting = "rejecting"
)

// Neighbour describes another region, and the messages that this cluster keeps for it during its outage.
type Neighbour struct {
	Region string   `json:"region"`
	URLs   []string `json:"urls"`
	State  string   `json:"state"`
	// Error says why the neighbouring region is not up.
	Error string `json:"error,omitempty"`
	// Residency is the neighbour cluster's residency setting. It is empty until its policy has been fetched.
	Residency string `json:"residency,omitempty"`
	// Outbox is the local topic that holds messages for the neighbouring region during its outage. Deferred counts those still to be moved
	// there, and OldestAt is when the oldest arrived. Parked counts those that the neighbour rejected.
	Outbox   string `json:"outbox"`
	Deferred int64  `json:"deferred"`
	Parked   int64  `json:"parked"`
	OldestAt string `json:"oldestAt,omitempty"`
	// DeferredBytes is the size of the messages kept for the neighbouring region, which QuotaBytes limits.
	DeferredBytes int64 `json:"deferredBytes"`
	QuotaBytes    int64 `json:"quotaBytes"`
	// RelocationError says why the messages stored for the neighbouring region cannot be moved there at the moment.
	RelocationError string `json:"relocationError,omitempty"`
}

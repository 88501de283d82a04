package advice

// Activity describes the clients of one node's Valkey port.
type Activity struct {
	// Connections counts all open connections; Clients may list fewer.
	Connections int      `json:"connections"`
	Clients     []Client `json:"clients"`
	// Calls counts, by name, the commands that have run since the node's start or the last CONFIG RESETSTAT.
	Calls map[string]uint64 `json:"calls"`
	// Unsupported counts, by name, the commands that clients sent and Tercet does not implement.
	Unsupported map[string]uint64 `json:"unsupported"`
	// Refused lists the commands that were refused as unsupported or disabled within the last day, without the probes of client libraries.
	Refused []Refusal `json:"refused"`
	// Requires is what a client needs in order to connect. Releases up to 0.10.0 leave it out.
	Requires Requirements `json:"requires"`
}

// Requirements is what a Valkey port demands of its clients.
type Requirements struct {
	TLS               bool `json:"tls"`
	ClientCertificate bool `json:"clientCertificate"`
	// Password is set unless the user default is open to all, and User if that user is disabled.
	Password bool `json:"password"`
	User     bool `json:"user"`
}

// Refusal is a refused command, and what an operator can do about it.
type Refusal struct {
	Command string `json:"command"`
	Calls   uint64 `json:"calls"`
	Remedy  string `json:"remedy"`
}

// Client is one connection to the Valkey port.
type Client struct {
	ID             uint64 `json:"id"`
	Address        string `json:"address"`
	Name           string `json:"name"`
	User           string `json:"user"`
	Library        string `json:"library"`
	LibraryVersion string `json:"libraryVersion"`
	// Protocol is the RESP version.
	Protocol    int    `json:"protocol"`
	LastCommand string `json:"lastCommand"`
	// DB is the selected database.
	DB int `json:"db"`
	// Blocked is set while the client waits in a blocking command.
	Blocked     bool  `json:"blocked"`
	AgeSeconds  int64 `json:"ageSeconds"`
	IdleSeconds int64 `json:"idleSeconds"`
}

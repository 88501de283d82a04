package wire

import "encoding/json"

// A Declaration records what the manifest of one source has said about one topic.
type Declaration struct {
	Source string `json:"source"`
	Topic  string `json:"topic"`
	// Settings are those of the topic.
	Settings DeclaredSettings `json:"settings,omitempty"`
	// Groups has the settings of each declared group.
	Groups map[string]DeclaredSettings `json:"groups,omitempty"`
	// Aliases maps the names that consumers use to the groups that they have kept.
	Aliases map[string]string `json:"aliases,omitempty"`
}

// DeclaredSettings holds JSON values by the names of their settings.
type DeclaredSettings map[string]json.RawMessage

// Empty reports whether it declares nothing. Storing such a declaration removes the former one.
func (d *Declaration) Empty() bool { return len(d.Settings)+len(d.Groups)+len(d.Aliases) == 0 }

// Declarations is the body of GET and POST /v1/declarations.
type Declarations struct {
	Declarations []Declaration `json:"declarations"`
}

package wire

// ACLUsers is the response to GET /v1/acl/users.
type ACLUsers struct {
	Users []ACLUser `json:"users"`
}

// ACLUser is a user of the Valkey port.
type ACLUser struct {
	Name string `json:"name"`
	// Rules are the ACL rules that define the user, starting from a disabled user without permissions. Passwords appear as their SHA-256.
	Rules []string `json:"rules"`
}

// ACLRules is the body of PUT /v1/acl/users/{name}.
type ACLRules struct {
	Rules []string `json:"rules"`
}

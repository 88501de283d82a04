package compat

// Passwordless reports whether clients are served without a password or a certificate. It is false until the users are loaded.
func (s *Server) Passwordless() bool {
	if s.opts.UsersFrom == "" && s.usersRev.Load() == 0 || s.opts.TLS != nil && s.opts.ClientCertificates {
		return false
	}
	u := s.users.Default()
	return u.Enabled && u.NoPassword
}

package httpconn

import "net/http"

// Corked calls write, and sends what it flushes to w with one write to the connection. The flushes
// still end HTTP chunks. On a connection that is not this package's HTTP/1.1, it only calls write.
func Corked(w http.ResponseWriter, r *http.Request, write func() error) error {
	c, _ := r.Context().Value(connKey{}).(*headConn)
	if c == nil || r.ProtoMajor != 1 {
		return write()
	}
	c.corked = getBuffer()
	defer func() {
		putBuffer(c.corked)
		c.corked = nil
	}()
	err := write()
	if err == nil {
		_, err = c.Conn.Write(c.corked.b)
	}
	if err != nil {
		c.Close() // w takes the bytes for sent, and would complete the response
	}
	return err
}

// Write implements net.Conn.
func (c *headConn) Write(p []byte) (int, error) {
	if c.corked != nil {
		return c.corked.Write(p)
	}
	return c.Conn.Write(p)
}

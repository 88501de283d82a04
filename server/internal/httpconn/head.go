package httpconn

import "bytes"

// headLineMax is how much of a line is buffered if it spans reads. It is enough to recognise Content-Length and Transfer-Encoding.
const headLineMax = 64

// scanHead scans the next bytes of a request head, and reports false if a proxy could parse the head differently (request smuggling).
func (c *headConn) scanHead(p []byte) bool {
	for c.inHead {
		end := bytes.IndexByte(p, '\n')
		if end < 0 {
			c.bufferLine(p)
			return true
		}
		line := p[:end]
		if len(c.line) > 0 {
			c.bufferLine(line)
			line = c.line
		}
		p = p[end+1:]
		if !c.endOfLine(line) {
			return false
		}
		c.line = c.line[:0]
	}
	return true
}

// bufferLine appends p to the incomplete line of a request head. It truncates the line at headLineMax but always keeps the last byte, to
// check that CR precedes the LF.
func (c *headConn) bufferLine(p []byte) {
	if len(p) == 0 {
		return
	}
	room := headLineMax - len(c.line)
	if len(p) <= room {
		c.line = append(c.line, p...)
		return
	}
	if room > 0 {
		c.line = append(c.line, p[:room]...)
	}
	c.line[len(c.line)-1] = p[len(p)-1]
}

// endOfLine checks a complete line of a request head, given without its LF, and reports whether it is acceptable.
func (c *headConn) endOfLine(line []byte) bool {
	if len(line) == 0 || line[len(line)-1] != '\r' {
		return false
	}
	line = line[:len(line)-1]
	if !c.sawRequestLine {
		// This is the HTTP request line, or an empty line before it, which is allowed and skipped.
		c.sawRequestLine = len(line) > 0
		if bytes.Equal(line, []byte("PRI * HTTP/2.0")) {
			c.http2, c.inHead = true, false
		}
		return true
	}
	if len(line) == 0 {
		c.inHead = false
		return true
	}
	switch line[0] {
	case ' ', '\t':
		return false
	case 'c', 'C':
		c.hasLength = c.hasLength || namesHeader(line, "content-length")
	case 't', 'T':
		c.hasTransferEncoding = c.hasTransferEncoding || namesHeader(line, "transfer-encoding")
	}
	return !c.hasLength || !c.hasTransferEncoding
}

func namesHeader(line []byte, name string) bool {
	return len(line) > len(name) && line[len(name)] == ':' && bytes.EqualFold(line[:len(name)], []byte(name))
}

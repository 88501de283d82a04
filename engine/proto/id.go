package proto

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base32"
	"encoding/base64"
	"encoding/binary"
	"hash"
	"sync"

	"tercet.dev/tercet/internal/errs"
)

// Sealer converts message IDs and receipts to and from the opaque strings that clients see. Both carry a MAC keyed with the cluster
// secret. It is safe for concurrent use.
type Sealer struct {
	id   cipher.Block
	macs sync.Pool
}

// A message ID carries a 5-byte MAC, and a receipt a 16-byte one.
const (
	idCheckBytes    = 5
	idBytesMax      = 3 + 10 + 5 + 1 + 10 + 5 + 1 + idCheckBytes
	idTextMax       = (idBytesMax*8 + 4) / 5
	receiptMACBytes = 16
	receiptVersion  = 1
)

// idText is a base32 alphabet that omits i, l, o and u, to avoid spelling words, and has no characters special to shells or flag parsers.
var idText = base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding)

var receiptText = base64.RawURLEncoding.Strict()

// NewSealer returns a Sealer that authenticates message IDs and receipts with the cluster secret.
func NewSealer(secret []byte) *Sealer {
	derive := func(purpose string) []byte {
		m := hmac.New(sha256.New, secret)
		m.Write([]byte(purpose))
		return m.Sum(nil)
	}
	block, err := aes.NewCipher(derive("tercet message id")[:16])
	if err != nil {
		panic("engine: " + err.Error()) // unreachable: 16 bytes are a valid AES key
	}
	s := &Sealer{id: block}
	key := derive("tercet receipt")
	s.macs.New = func() any { return &mac{h: hmac.New(sha256.New, key)} }
	return s
}

type mac struct {
	h   hash.Hash
	buf []byte
	sum [sha256.Size]byte
	// block is scratch space for idCheck. A local array would escape to the heap through cipher.Block.
	block [aes.BlockSize]byte
}

// idCheck computes an ID's MAC by encrypting the ID as one AES block. Callers use the first idCheckBytes.
func (s *Sealer) idCheck(id MessageID) [16]byte {
	m := s.macs.Get().(*mac)
	defer s.macs.Put(m)
	m.block = [16]byte{}
	block := m.block[:]
	binary.LittleEndian.PutUint16(block[0:], id.Shard)
	binary.LittleEndian.PutUint64(block[2:], id.Index)
	binary.LittleEndian.PutUint32(block[10:], id.Pos)
	block[14] = byte(id.Kind)
	s.id.Encrypt(block, block)
	if id.Kind == KindDuplicate {
		// Chain a second block, as in CBC-MAC. The kind in the first block fixes the length, which keeps that secure.
		var second [16]byte
		binary.LittleEndian.PutUint64(second[0:], id.OriginalIndex)
		binary.LittleEndian.PutUint32(second[8:], id.OriginalPos)
		second[12] = byte(id.OriginalKind)
		for i := range block {
			block[i] ^= second[i]
		}
		s.id.Encrypt(block, block)
	}
	return m.block
}

// MessageID returns the opaque string that clients see for a message ID.
func (s *Sealer) MessageID(id MessageID) string {
	var text [idTextMax]byte
	return string(s.AppendMessageID(text[:0], id))
}

// AppendMessageID appends the opaque string that clients see for a message ID.
func (s *Sealer) AppendMessageID(dst []byte, id MessageID) []byte {
	var raw [idBytesMax]byte
	sum := s.idCheck(id)
	return idText.AppendEncode(dst, append(AppendMessageID(raw[:0], id), sum[:idCheckBytes]...))
}

// ParseMessageID is the inverse of MessageID. Any other text gives errs.MessageNotFound, since no message can have that ID.
func (s *Sealer) ParseMessageID(text string) (MessageID, error) {
	var raw [idTextMax]byte
	if len(text) > idTextMax {
		return MessageID{}, errs.Of(errs.MessageNotFound)
	}
	b, err := idText.AppendDecode(raw[:0], []byte(text))
	if err != nil || len(b) <= idCheckBytes {
		return MessageID{}, errs.Of(errs.MessageNotFound)
	}
	r := NewReader(b[:len(b)-idCheckBytes])
	id := r.MessageID()
	sum := s.idCheck(id)
	same := subtle.ConstantTimeCompare(sum[:idCheckBytes], b[len(b)-idCheckBytes:]) == 1
	if !r.Done() || !same || s.MessageID(id) != text {
		return MessageID{}, errs.Of(errs.MessageNotFound)
	}
	return id, nil
}

// Receipt returns the opaque receipt handle that clients see.
func (s *Sealer) Receipt(rc Receipt) string {
	var text [receiptTextMax]byte
	return string(s.AppendReceipt(text[:0], rc))
}

// AppendReceipt appends the opaque receipt handle that clients see.
func (s *Sealer) AppendReceipt(dst []byte, rc Receipt) []byte {
	m := s.macs.Get().(*mac)
	m.buf = append(m.buf[:0], receiptVersion)
	m.buf = rc.append(m.buf)
	m.h.Reset()
	m.h.Write(m.buf)
	m.buf = append(m.buf, m.h.Sum(m.sum[:0])[:receiptMACBytes]...)
	dst = receiptText.AppendEncode(dst, m.buf)
	s.macs.Put(m)
	return dst
}

// receiptTextMax is the maximum length of a receipt's text: a version, five numbers and the MAC.
const receiptTextMax = (1 + 3 + 4*10 + receiptMACBytes + 2) / 3 * 4

// ParseReceipt is the inverse of Receipt. Any other text gives errs.InvalidReceipt. The MAC is compared in constant time.
func (s *Sealer) ParseReceipt(text string) (Receipt, error) {
	if len(text) > receiptTextMax {
		return Receipt{}, errs.Of(errs.InvalidReceipt)
	}
	m := s.macs.Get().(*mac)
	defer s.macs.Put(m)
	var err error
	m.buf, err = receiptText.AppendDecode(m.buf[:0], []byte(text))
	// The decoder skips line breaks, so check the length to accept only the canonical encoding.
	if err != nil || len(m.buf) <= receiptMACBytes || receiptText.EncodedLen(len(m.buf)) != len(text) {
		return Receipt{}, errs.Of(errs.InvalidReceipt)
	}
	body, code := m.buf[:len(m.buf)-receiptMACBytes], m.buf[len(m.buf)-receiptMACBytes:]
	m.h.Reset()
	m.h.Write(body)
	if !hmac.Equal(m.h.Sum(m.sum[:0])[:receiptMACBytes], code) {
		return Receipt{}, errs.Of(errs.InvalidReceipt)
	}
	r := NewReader(body)
	if r.Byte() != receiptVersion {
		return Receipt{}, errs.Of(errs.InvalidReceipt)
	}
	rc := r.Receipt()
	if !r.Done() {
		return Receipt{}, errs.Of(errs.InvalidReceipt)
	}
	return rc, nil
}

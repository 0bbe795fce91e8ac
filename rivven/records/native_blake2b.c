/* Keyed BLAKE2b (RFC 7693) with a digest of 16 bytes, equal to hashlib's. native.c includes this file. */

#define BLOCK_BYTES 128
#define DIGEST_BYTES 16
#define SECRET_BYTES_MAX 64

static const uint64_t BLAKE_IV[8] = {
    0x6a09e667f3bcc908, 0xbb67ae8584caa73b, 0x3c6ef372fe94f82b, 0xa54ff53a5f1d36f1,
    0x510e527fade682d1, 0x9b05688c2b3e6c1f, 0x1f83d9abfb41bd6b, 0x5be0cd19137e2179,
};

/* The secret is the first block of every message, so the state after it is computed once. */
typedef struct {
    Bytes secret;
    uint64_t after_secret[8];
} Hasher;

/* Little endian, at any alignment. */
static inline uint64_t load_word(const uint8_t *at)
{
    return (uint64_t)at[0] | (uint64_t)at[1] << 8 | (uint64_t)at[2] << 16 | (uint64_t)at[3] << 24 |
           (uint64_t)at[4] << 32 | (uint64_t)at[5] << 40 | (uint64_t)at[6] << 48 | (uint64_t)at[7] << 56;
}

static inline void store_word(uint8_t *at, uint64_t word)
{
    for (int i = 0; i < 8; i++)
        at[i] = (uint8_t)(word >> 8 * i);
}

static inline uint64_t rotate_right(uint64_t word, int bits)
{
    return word >> bits | word << (64 - bits);
}

/* Macros make every index a constant, so that `work` stays in registers. Each hex digit of `order` names a word. */
#define HALF_MIX(a, b, c, d, word, first, second)         \
    (work[a] += work[b] + words[(word) & 15],             \
     work[d] = rotate_right(work[d] ^ work[a], first),    \
     work[c] += work[d],                                  \
     work[b] = rotate_right(work[b] ^ work[c], second))
#define MIX(a, b, c, d, pair) (HALF_MIX(a, b, c, d, (pair) >> 4, 32, 24), HALF_MIX(a, b, c, d, pair, 16, 63))
#define ROUND(order)                                                    \
    (MIX(0, 4, 8, 12, order >> 56), MIX(1, 5, 9, 13, order >> 48),      \
     MIX(2, 6, 10, 14, order >> 40), MIX(3, 7, 11, 15, order >> 32),    \
     MIX(0, 5, 10, 15, order >> 24), MIX(1, 6, 11, 12, order >> 16),    \
     MIX(2, 7, 8, 13, order >> 8), MIX(3, 4, 9, 14, order))

/* Hashes at most one block, padded with zeros. `total` counts the bytes up to its end. */
static void hash_block(uint64_t *state, Bytes bytes, uint64_t total, int is_last)
{
    uint8_t block[BLOCK_BYTES] = {0};
    uint64_t words[16], work[16];
    memcpy(block, bytes.at, (size_t)(bytes.end - bytes.at));
    for (int i = 0; i < 16; i++)
        words[i] = load_word(block + 8 * i);
    memcpy(work, state, sizeof BLAKE_IV);
    memcpy(work + 8, BLAKE_IV, sizeof BLAKE_IV);
    work[12] ^= total;
    if (is_last)
        work[14] = ~work[14];
    ROUND(0x0123456789abcdef);
    ROUND(0xea489fd61c02b753);
    ROUND(0xb8c052fdae367194);
    ROUND(0x7931dcbe265a40f8);
    ROUND(0x905724afe1bc683d);
    ROUND(0x2c6a0b834d75fe19);
    ROUND(0xc51fed4a0763928b);
    ROUND(0xdb7ec13950f4862a);
    ROUND(0x6fe9b308c2d714a5);
    ROUND(0xa2847615fb9e3cd0);
    ROUND(0x0123456789abcdef);
    ROUND(0xea489fd61c02b753);
    for (int i = 0; i < 8; i++)
        state[i] ^= work[i] ^ work[i + 8];
}

static void hash_secret(uint64_t *state, Bytes secret, int is_last)
{
    memcpy(state, BLAKE_IV, sizeof BLAKE_IV);
    state[0] ^= 0x01010000 | (uint64_t)(secret.end - secret.at) << 8 | DIGEST_BYTES; /* depth and fanout are 1 */
    hash_block(state, secret, BLOCK_BYTES, is_last);
}

/* The digest is the first two of the eight words in `state`. */
static void hash_key(const Hasher *hasher, Bytes key, uint64_t *state)
{
    uint64_t total = BLOCK_BYTES;
    if (key.at == key.end) {
        hash_secret(state, hasher->secret, 1);
        return;
    }
    memcpy(state, hasher->after_secret, sizeof hasher->after_secret);
    for (; key.end - key.at > BLOCK_BYTES; key.at += BLOCK_BYTES) {
        total += BLOCK_BYTES;
        hash_block(state, (Bytes){key.at, key.at + BLOCK_BYTES}, total, 0);
    }
    hash_block(state, key, total + (uint64_t)(key.end - key.at), 1);
}

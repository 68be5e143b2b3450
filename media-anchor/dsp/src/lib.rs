//! Audio without sockets or threads: codecs, digits, sounds, recordings and scores.

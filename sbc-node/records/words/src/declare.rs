//! The macro that declares the sets of words.

/// Declares each set as an enum with `as_str`, as an enum of the same name in the module `read`, and in
/// `VOCABULARIES`.
///
/// A set with `-> TYPE` has a phrase after each word, which `words` returns. The phrase may use the
/// variant's data. A set without any data also gets `ALL` and `named`.
macro_rules! words {
    ($(
        $(#[doc = $about:literal])+
        $(#[derive($($derive:ident),+)])?
        $name:ident $(-> $text:ty)? {$(
            $(#[doc = $meaning:literal])+
            $variant:ident $(($data:ident: $type:ty))? = $word:literal $(=> $phrase:expr)?,
        )+}
    )+) => {
        $(
            $(#[doc = $about])+
            #[derive(Clone, Debug, PartialEq, Eq, Hash $($(, $derive)+)?)]
            pub enum $name {
                $($(#[doc = $meaning])+ $variant $(($type))?,)+
            }

            impl $name {
                /// The stable word for CDRs, events, metrics and replicated records.
                #[inline]
                pub fn as_str(&self) -> &'static str {
                    match self {
                        $($name::$variant { .. } => $word,)+
                    }
                }
            }

            words!(@phrases $name $(-> $text)? { $($variant $(($data))? $(=> $phrase)?,)+ });
            words!(@list $name { $($variant $(($data))?,)+ });
        )+

        /// The words as a reader of CDRs gets them: without data, and perhaps from a later release.
        pub mod read {$(
            $(#[doc = $about])+
            #[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
            #[serde(from = "String", into = "String")]
            pub enum $name {
                $($variant,)+
                /// A word of a later release.
                Later(String),
            }

            impl $name {
                /// The word in the CDR.
                pub fn as_str(&self) -> &str {
                    match self {
                        $($name::$variant => $word,)+
                        $name::Later(word) => word,
                    }
                }
            }

            /// The empty word, for a record that lacks the field.
            impl Default for $name {
                fn default() -> $name {
                    $name::Later(String::new())
                }
            }

            impl From<String> for $name {
                fn from(word: String) -> $name {
                    match word.as_str() {
                        $($word => $name::$variant,)+
                        _ => $name::Later(word),
                    }
                }
            }

            impl From<$name> for String {
                fn from(word: $name) -> String {
                    word.as_str().to_owned()
                }
            }
        )+}

        pub const VOCABULARIES: &[$crate::Vocabulary] = &[$($crate::Vocabulary {
            name: stringify!($name),
            meanings: &[$(($word, concat!($($meaning),+)),)+],
        },)+];
    };

    (@phrases $name:ident -> $text:ty { $($variant:ident $(($data:ident))? => $phrase:expr,)+ }) => {
        impl $name {
            /// A phrase for operators.
            pub fn words(&self) -> $text {
                match self {
                    $($name::$variant $(($data))? => <$text>::from($phrase),)+
                }
            }
        }
    };
    (@phrases $name:ident { $($variant:ident $(($data:ident))?,)+ }) => {};

    (@list $name:ident { $($variant:ident,)+ }) => {
        impl $name {
            /// In the order of the declaration.
            pub const ALL: [$name; [$($name::$variant),+].len()] = [$($name::$variant),+];

            /// `None` for a word of a later release.
            pub fn named(word: &str) -> Option<$name> {
                $name::ALL.into_iter().find(|known| known.as_str() == word)
            }
        }
    };
    (@list $name:ident $with_data:tt) => {};
}

pub(crate) use words;

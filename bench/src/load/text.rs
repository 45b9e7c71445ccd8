//! Generates message text that compresses about as well as what people write. It consists of common words, some of
//! which are much more frequent than others.

const WORDS: &str = "the i you to a and it is that of in we for this on have be are with not can but so do was just if \
    what at my will me like your they think know get about all one there up out now no yes how when should would from \
    good time see need going here some then did thanks more want really still work back make new today look right \
    let sure could well maybe after before because also again already tomorrow morning tonight week meeting call \
    please sorry great okay people something anything everyone someone thing first last next other which where why \
    who our their been were had has does take give find send check try use start finish help tell ask wait leave \
    come keep change move open close read write show run build test review update release deploy ticket issue \
    problem question answer idea plan team project customer order invoice report document link file picture video \
    message email phone office home lunch coffee dinner weekend holiday train flight weather minutes hours later \
    early soon almost never always probably actually exactly definitely quickly together different important \
    possible ready done busy free happy funny strange better worse little enough another each both between through \
    during without around until since monday tuesday wednesday thursday friday saturday sunday january summer design \
    budget contract schedule agenda notes feedback draft version server database password account payment delivery \
    address number price discount support manager colleague friend family birthday party game music movie book \
    kitchen garden window street station airport hotel restaurant doctor school remember forget understand explain \
    decide agree prefer suggest confirm cancel approve share join invite miss hope guess wonder believe happened \
    broken fixed working waiting looking talking coming running missing finished changed moved added removed";

/// Generates this many bytes of text, which are the same in every run.
pub(super) fn generate(len_bytes: usize) -> String {
    let words: Vec<&str> = WORDS.split(' ').collect();
    let mut random = fastrand::Rng::with_seed(1);
    let mut text = String::new();

    while text.len() < len_bytes {
        // Two nested draws make the first words the most frequent.
        let among = random.usize(1..=words.len());
        text.extend(words.get(random.usize(..among)).copied());
        text.push_str(match random.u8(..20) {
            0 => ". ",
            1 => ", ",
            2 => "? ",
            _ => " ",
        });
    }

    text.truncate(len_bytes);
    text
}

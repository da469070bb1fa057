//! Generates conversations as data, and edits them.

use serde::Serialize;

/// SplitMix64, so that a seed generates the same case after any dependency update.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Ask,
    Call,
    Wait,
    Sleep,
}

/// One statement of a conversation.
#[derive(Clone, Serialize)]
pub(super) struct Step {
    pub(super) kind: Kind,
    /// The index in [`Code::steps`]. Each edit of a step creates a revision.
    pub(super) revision: usize,
    /// The first revision, which identifies the step across edits.
    pub(super) origin: usize,
    /// The text of a question, or the name of a call or signal.
    pub(super) text: String,
    pub(super) price: usize,
    pub(super) id: Option<String>,
    pub(super) formerly: Vec<String>,
    pub(super) has_about: bool,
    pub(super) has_timeout: bool,
    /// A call is made concurrently for each item.
    pub(super) items: Vec<usize>,
    /// The number of attempts at a call whose errors are caught.
    pub(super) attempts: usize,
}

impl Step {
    /// Returns `true` if an answer to `seen` may count for this question.
    pub(super) fn accepts_answer_to(&self, seen: &Self) -> bool {
        (self.origin, self.price) == (seen.origin, seen.price)
            && (self.text == seen.text || self.id.is_some() || self.formerly.contains(&seen.text))
    }

    pub(super) fn describe(&self) -> String {
        let is_call = self.kind == Kind::Call;
        let call = format!(" price={} items={:?} x{}", self.price, self.items, self.attempts);
        let options = [
            (self.id.is_some(), " id"),
            (!self.formerly.is_empty(), " formerly"),
            (self.has_about, " about"),
            (self.has_timeout, " timeout"),
            (is_call, call.as_str()),
        ];
        let options: String = options.iter().filter(|one| one.0).map(|one| one.1).collect();
        format!("{}: {:?}{options}", self.revision, self.text)
    }
}

pub(super) const NAMES: [&str; 2] = ["order", "purchase"];

#[derive(Clone)]
pub(super) struct Program {
    pub(super) name: &'static str,
    pub(super) steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Edit {
    /// Rewords a question that has an id, or supplies its former text.
    RewordSafely,
    Reword,
    Reprice,
    Insert,
    Remove,
    Reorder,
    ReorderItems,
    RenameCall,
    RenameAndMoveCall,
    RenameConversation,
    RollBack,
}

pub(super) const EDITS: [Edit; 11] = [
    Edit::RewordSafely,
    Edit::Reword,
    Edit::Reprice,
    Edit::Insert,
    Edit::Remove,
    Edit::Reorder,
    Edit::ReorderItems,
    Edit::RenameCall,
    Edit::RenameAndMoveCall,
    Edit::RenameConversation,
    Edit::RollBack,
];

/// All versions of a conversation. The last one is deployed.
pub(super) struct Code {
    pub(super) steps: Vec<Step>,
    pub(super) versions: Vec<Program>,
    /// Whether the node supports `id`, `about` and `formerly` on questions.
    has_ids: bool,
    random: Random,
}

impl Code {
    pub(super) fn generate(seed: u64, has_ids: bool) -> Self {
        let (steps, versions) = (Vec::new(), Vec::new());
        let mut code = Self { steps, versions, has_ids, random: Random(seed) };
        let steps = (0..4 + code.random.below(4)).map(|_| code.new_step()).collect();
        code.versions.push(Program { name: NAMES[0], steps });
        code
    }

    pub(super) fn current(&self) -> &Program {
        self.versions.last().unwrap()
    }

    fn new_step(&mut self) -> Step {
        let (random, origin) = (&mut self.random, self.steps.len());
        let (kind, text) = match random.below(20) {
            0..9 => (Kind::Ask, format!("Buy item {origin} for $10?")),
            9..16 => (Kind::Call, format!("charge-{origin}")),
            16..19 => (Kind::Wait, format!("paid-{origin}")),
            _ => (Kind::Sleep, "sleep".to_owned()),
        };
        let has_id = random.one_in(2) && kind == Kind::Ask && self.has_ids;
        let has_about = random.one_in(2) && (has_id || kind == Kind::Call);
        let step = Step {
            kind,
            revision: origin,
            origin,
            text,
            price: 10,
            id: has_id.then(|| format!("item-{origin}")),
            formerly: Vec::new(),
            has_about,
            has_timeout: random.one_in(2) && matches!(kind, Kind::Ask | Kind::Wait),
            items: if random.one_in(3) && has_about { vec![0, 1] } else { vec![0] },
            attempts: 1 + random.below(2),
        };
        self.steps.push(step.clone());
        step
    }

    /// Adds a version that differs by one random edit.
    pub(super) fn edit(&mut self) -> Edit {
        loop {
            let edit = EDITS[self.random.below(EDITS.len())];
            if let Some(edited) = (0..4).find_map(|_| self.edited(edit)) {
                self.versions.push(edited);
                return edit;
            }
        }
    }

    fn edited(&mut self, edit: Edit) -> Option<Program> {
        let Program { mut name, mut steps } = self.current().clone();
        // Early steps are more likely to be part of the history.
        let at = self.random.below(steps.len()).min(self.random.below(steps.len()));
        match edit {
            Edit::Insert => steps.insert(at, self.new_step()),
            Edit::Remove if steps.len() > 2 => drop(steps.remove(at)),
            Edit::Reorder if at + 1 < steps.len() => steps.swap(at, at + 1),
            Edit::RenameAndMoveCall => {
                let renamed = self.revised(steps.remove(at), Edit::RenameCall)?;
                steps.insert(steps.len().min(at + 1 + self.random.below(3)), renamed);
            }
            Edit::RenameConversation => name = NAMES[usize::from(name == NAMES[0])],
            Edit::RollBack => return self.versions.iter().nth_back(1).cloned(),
            _ => steps[at] = self.revised(steps[at].clone(), edit)?,
        }
        Some(Program { name, steps })
    }

    fn revised(&mut self, mut step: Step, edit: Edit) -> Option<Step> {
        step.revision = self.steps.len();
        match (edit, step.kind) {
            (Edit::RewordSafely, Kind::Ask) if self.has_ids => {
                step.formerly.extend(step.id.is_none().then(|| step.text.clone()));
                step.text.push_str(" Sure?");
            }
            (Edit::Reword, Kind::Ask) if step.id.is_none() => step.text.push_str(" Really?"),
            (Edit::Reprice, Kind::Ask | Kind::Call) => {
                let old = format!("${}", step.price);
                step.price += 100;
                step.text = step.text.replace(&old, &format!("${}", step.price));
            }
            (Edit::ReorderItems, Kind::Call) if step.items.len() > 1 => step.items.reverse(),
            (Edit::RenameCall, Kind::Call) => step.text = format!("bill{}", step.revision),
            _ => return None,
        }
        self.steps.push(step.clone());
        Some(step)
    }
}
